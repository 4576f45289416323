/** Users who are not the administrator. */

import assert from "node:assert/strict";

import { dashboard, inspect, sees, test } from "./browser.js";
import { account, apply, kubeconfigWith, kubectl, namespace } from "./cluster.js";
import { confirm, follow, openTab, press, running, testbox, workload } from "./objects.js";

test("a user who may only view one namespace gets it, and no action", async ({ visit }) => {
  const ns = await namespace("team");
  await apply(workload(ns, "api", 1, [testbox("api", "logs 1 0 20 then http")]));
  await kubectl(`-n ${ns} create secret generic key --from-literal=a=b`);
  const kubeconfig = await kubeconfigWith(await account(ns, "reader", "view"), ns);
  const [name] = await running(ns, "api");
  const page = await visit(await dashboard("--kubeconfig", kubeconfig));

  await page.getByRole("button", { name: `Namespace: ${ns}` }).waitFor();
  await inspect(page, "one-namespace");
  await follow(page.getByRole("navigation", { name: "Main" }), "Pods");
  await follow(page.getByRole("main"), name);
  await sees(page.getByRole("region", { name: "Containers" }), "testbox:v1");
  assert.equal(await page.getByRole("button", { name: /Delete|Edit/ }).count(), 0);
  assert.equal(await page.getByRole("link", { name: /Terminal/ }).count(), 0);
  await openTab(page, "Logs");
  await page.getByRole("log").getByRole("button").first().waitFor();
  await openTab(page, "History");
  await sees(page, "Created");

  await page.goto(`/resources/secrets/${ns}/key`);
  await sees(page, "You do not have access");
  await page.goto("/logs?ns=kube-system");
  await sees(page, "You do not have access");
});

test("a token logs in, with its own rights", async ({ visit }) => {
  const ns = await namespace("tokens");
  const token = await account(ns, "editor", "edit");
  await kubectl(`-n ${ns} create configmap settings`);
  const address = new URL(`/resources/configmaps/${ns}/settings`, await dashboard("--token-login"));
  const page = await visit(address.href);

  await page.getByLabel("Token").fill("not-a-token");
  await press(page, "Log in");
  await sees(page, "does not accept this token");
  await inspect(page, "login");
  await page.getByLabel("Token").fill(token);
  await press(page, "Log in");
  await press(page, "Delete");
  await confirm(page, "Delete");
  // This notice moves the tabs.
  await sees(page, "This ConfigMap was deleted");
  await openTab(page, "History");
  await sees(page, `Deleted by system:serviceaccount:${ns}:editor`);

  await page.goto("/resources/configmaps/default/kube-root-ca.crt");
  await sees(page, "You do not have access");
});
