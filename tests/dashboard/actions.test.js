/** Each action on an object's page, checked by what the cluster then holds. masters.js drains a node. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import { promisify } from "node:util";

import { dashboard, inspect, sees, test } from "./browser.js";
import { account, apply, eventually, get, kubeconfigWith, kubectl, namespace } from "./cluster.js";
import { choose, confirm, follow, openTab, press, running, testbox, workload } from "./objects.js";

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

test("several rows are restarted and deleted, each with its result", async ({ page }) => {
  const ns = await namespace("several");
  await apply(...["a", "b", "c", "d"].map((name) => workload(ns, name, 0, [testbox("web", "http")])));
  await kubectl(`-n ${ns} rollout pause deployment/b`);
  const [bar, dialog] = [page.getByRole("group", { name: "Selection" }), page.getByRole("dialog")];
  await page.goto(`/resources/deployments.apps?ns=${ns}`);
  await page.getByRole("checkbox", { name: "Select a", exact: true }).click();
  for (const key of ["j", "j", "Shift+X"]) await page.keyboard.press(key);
  await sees(bar, "3 selected");
  await bar.getByRole("button", { name: "Restart" }).waitFor();
  await inspect(page, "selection");
  await press(bar, "Restart");
  await press(dialog, "Restart");
  await sees(dialog, "Restarted 2 of 3");
  await sees(dialog.getByRole("row", { name: /^b / }), "paused");
  await confirm(page, "Done");

  await page.getByRole("searchbox").fill("app=none");
  await bar.waitFor({ state: "hidden" });
  await page.getByRole("searchbox").fill("");
  await page.getByRole("checkbox", { name: "Select all" }).click();
  await page.getByRole("checkbox", { name: "Select c" }).click();
  await press(bar, "Delete");
  await press(dialog, "Delete");
  await confirm(page, "Done");
  const { items } = await get(`-n ${ns} deployments`);
  const left = items.map(({ metadata, spec }) => [
    metadata.name,
    Object.keys(spec.template.metadata.annotations),
  ]);
  assert.deepEqual(left, [["c", ["kubectl.kubernetes.io/restartedAt"]]]);
});

test("a namespace is rewound only as it was shown", async ({ page }) => {
  const ns = await namespace("rewind");
  const map = (name, a) => ({
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { namespace: ns, name },
    data: { a },
  });
  const now = async () => JSON.parse(await kubectl("get --raw /orchestrator/v1/history")).now;
  await apply(map("changed", "then"), map("deleted", "then"));
  // History knows the time of a write only roughly.
  const at = await eventually("history has both", async () => {
    const time = await now();
    return (
      (await kubectl(`get --raw /orchestrator/v1/at/${time}/api/v1/namespaces/${ns}/configmaps/deleted`)) &&
      time
    );
  });
  await eventually("a second has passed", async () => Date.parse(await now()) > Date.parse(at) + 1000);
  await apply(map("changed", "now"), map("new", "now"));
  await kubectl(`-n ${ns} delete configmap/deleted`);
  const dialog = page.getByRole("dialog");
  await page.goto(`/resources/configmaps?ns=${ns}&at=${at}`);
  await press(page, "Rewind");
  for (const text of ["configmap/deleted", "configmap/new", "a: then"]) await sees(dialog, text);
  await inspect(page, "rewind");
  await apply(map("changed", "later"));
  await press(dialog, "Rewind 3 objects");
  await sees(dialog, "Nothing was written");
  await confirm(page, "Cancel");
  await press(page, "Rewind");
  await press(dialog, "Rewind 3 objects");
  await sees(dialog, "Rewound 3 of 3 objects");
  await confirm(page, "Done");
  const { items } = await get(`-n ${ns} configmaps`);
  const values = items.filter(({ data }) => data.a).map(({ metadata, data }) => `${metadata.name}=${data.a}`);
  assert.deepEqual(values, ["changed=then", "deleted=then"]);
});

test("a Service's port is forwarded for this user, past a roll-out, until it is stopped", async ({
  page,
}) => {
  const ns = await namespace("forward");
  const spec = { selector: { app: "web" }, ports: [{ port: 80, targetPort: 8080 }] };
  await apply(workload(ns, "web", 1, [testbox("web", "http")]), {
    apiVersion: "v1",
    kind: "Service",
    metadata: { namespace: ns, name: "web" },
    spec,
  });
  const [first] = await running(ns, "web");
  await page.goto(`/resources/services/${ns}/web`);
  await press(page, "Forward a port");
  await press(page.getByRole("dialog"), "Forward");
  const address = await page.getByRole("link", { name: /^127/ }).getAttribute("href");
  const answers = () =>
    fetch(address, { headers: { Connection: "close" } }).then(
      ({ ok }) => ok,
      () => false,
    );
  await eventually("the pod answers", answers);
  await follow(page, "All forwarded ports");
  const asNobody = promisify(execFile)("curl", ["-sf", "--noproxy", "*", address], { uid: 65534 });
  await assert.rejects(asNobody);
  await sees(page, "does not come from the user who runs the dashboard");
  await inspect(page, "forwards");
  await kubectl(`-n ${ns} delete pod/${first}`);
  await eventually("the next pod answers", answers);
  await press(page, "Stop");
  await sees(page, "No port is forwarded");
  assert.equal(await answers(), false);
});

test("two tabs show two contexts, and one that is refused logs nobody out", async ({ visit }) => {
  const ns = await namespace("contexts");
  const file = await kubeconfigWith(await account(ns, "first", "view"), ns);
  const config = JSON.parse(fs.readFileSync(file, "utf8"));
  for (const [name, token] of [
    ["eu/second", await account(ns, "second", "view")],
    ["expired", "no-token"],
  ]) {
    config.users.push({ name, user: { token } });
    config.contexts.push({ name, context: { ...config.contexts[0].context, user: name } });
  }
  fs.writeFileSync(file, JSON.stringify(config));
  const page = await visit(await dashboard("--kubeconfig", file));
  const other = await page.context().newPage();
  await other.goto("/?cluster=expired");
  await sees(other, 'refuses the credentials of the context "expired"');
  await press(other, "Switch cluster");
  await other.getByRole("option", { name: "eu/second" }).click();
  await follow(other.getByRole("navigation", { name: "Main" }), "Services");
  await sees(other, `${ns}:second`);
  await kubectl(`-n ${ns} create service clusterip seen --tcp=80`);
  await sees(other, "seen");
  await page.reload();
  await sees(page, `${ns}:first`);
  await page.getByRole("button", { name: /^Cluster: / }).click();
  await sees(page.getByRole("dialog"), "expired");

  const limited = await visit(await dashboard("--kubeconfig", file, "--context", "eu/second"));
  await limited.goto("/?cluster=expired");
  await sees(limited, 'no context "expired"');
});
