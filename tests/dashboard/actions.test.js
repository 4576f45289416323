/** Each action on an object's page, checked by what the cluster then holds. masters.js drains a node. */

import assert from "node:assert/strict";

import { inspect, sees, test } from "./browser.js";
import { apply, eventually, get, kubectl, namespace } from "./cluster.js";
import { choose, confirm, openTab, press, testbox, workload } from "./objects.js";

const imageOf = ({ spec }) => spec.template.spec.containers[0].image;

test("a Deployment is scaled, restarted, rolled back, paused and deleted", async ({ page }) => {
  const ns = await namespace("actions");
  const web = () => get(`-n ${ns} deployment/web`);
  await apply(workload(ns, "web", 1, [testbox("web", "http")]));
  await page.goto(`/resources/deployments.apps/${ns}/web`);
  await sees(page, "1/1 ready");

  await press(page, "Scale");
  await page.getByLabel("Replicas").fill("2");
  await confirm(page, "Scale");
  await sees(page, "2/2 ready");

  await press(page, "Restart");
  await confirm(page, "Restart");
  assert.ok((await web()).spec.template.metadata.annotations["kubectl.kubernetes.io/restartedAt"]);
  await sees(page, "revision 2");

  await kubectl(`-n ${ns} set image deployment/web web=testbox:missing`);
  await sees(page.getByRole("region", { name: "Problem" }), "testbox:missing");
  await press(page, "Undo");
  await page.getByRole("radio", { name: /Revision 1/ }).check();
  await sees(page.getByRole("group", { name: "Changes" }), "restartedAt");
  await inspect(page, "undo");
  await confirm(page, "Roll back");
  assert.equal(imageOf(await web()), "testbox:v1");
  assert.deepEqual((await web()).spec.template.metadata.labels, { app: "web" });
  await sees(page, "revision 4");

  await choose(page, "More actions", "Pause roll-outs");
  await eventually("it is paused", async () => (await web()).spec.paused);

  await openTab(page, "History");
  const scaling = page.getByRole("listitem").filter({ hasText: "spec.replicas" });
  await sees(scaling, /orchestrator-dashboard/);
  await inspect(page, "history");
  await scaling.getByRole("link", { name: "View then" }).click();
  await sees(page, "Read-only in the past");
  await sees(page.getByRole("region", { name: "Details" }), /of 2 ready/);
  assert.equal(await page.getByRole("button", { name: "Scale" }).count(), 0);

  await page.goto(`/resources/deployments.apps/${ns}/web`);
  await choose(page, "More actions", "Delete");
  await confirm(page, "Delete");
  await eventually("its pods are gone", async () => (await get(`-n ${ns} pods`)).items.length === 0);
});

test("a StatefulSet is rolled back, and a CronJob run and suspended", async ({ page }) => {
  const ns = await namespace("actions");
  const spec = { restartPolicy: "Never", containers: [testbox("task", "exit 0")] };
  await apply(workload(ns, "db", 0, [testbox("db", "http")], { kind: "StatefulSet" }), {
    apiVersion: "batch/v1",
    kind: "CronJob",
    metadata: { namespace: ns, name: "report" },
    spec: { schedule: "0 0 29 2 *", jobTemplate: { spec: { template: { spec } } } },
  });
  const hasRevisions = async (count) => (await get(`-n ${ns} controllerrevisions`)).items.length === count;
  await eventually("a first revision", () => hasRevisions(1));
  await kubectl(`-n ${ns} set image statefulset/db db=testbox:v2`);
  await eventually("a second revision", () => hasRevisions(2));
  await page.goto(`/resources/statefulsets.apps/${ns}/db`);
  await press(page, "Undo");
  await confirm(page, "Roll back");
  assert.equal(imageOf(await get(`-n ${ns} statefulset/db`)), "testbox:v1");

  await page.goto(`/resources/cronjobs.batch/${ns}/report`);
  await press(page, "Run now");
  await sees(page.getByRole("row", { name: /^Job report-manual-/ }), "Complete");
  await press(page, "Suspend");
  await page.getByRole("button", { name: "Resume" }).waitFor();
  assert.equal((await get(`-n ${ns} cronjob/report`)).spec.suspend, true);
});
