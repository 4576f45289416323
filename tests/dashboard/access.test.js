/** Users who are not the administrator. */

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";

import { dashboard, inspect, sees, test } from "./browser.js";
import { account, apply, eventually, kubeconfigWith, kubectl, namespace } from "./cluster.js";
import { confirm, follow, openTab, press, running, testbox, workload } from "./objects.js";

test("a user who may only view one namespace gets it, and no action", async ({ visit }) => {
  const ns = await namespace("team");
  await apply(workload(ns, "api", 1, [testbox("api", "logs 1 0 20 then http")]));
  await kubectl(`-n ${ns} create secret generic key --from-literal=a=b`);
  const kubeconfig = await kubeconfigWith(await account(ns, "reader", "view"), ns);
  const [name] = await running(ns, "api");
  const page = await visit(await dashboard("--kubeconfig", kubeconfig));

  await page.getByRole("button", { name: `Namespace: ${ns}` }).waitFor();
  await sees(page, /Not examined: .*nodes \(forbidden\)/);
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

test("neither anonymous clients nor one team lock the others out", async () => {
  const ns = await namespace("careless");
  const [careless, colleague] = [
    await account(ns, "careless", "view"),
    await account(ns, "colleague", "view"),
  ];
  const other = await account(await namespace("careful"), "other", "view");
  const { hostname: host, port } = new URL(await dashboard("--token-login"));
  const open = [];
  /** The server may close it at any time. */
  const keep = (connection) => (open.push(connection), connection.on("error", () => {}));
  /** Sends the head of a request on a connection of its own, which stays open. */
  const ask = async (token, path, more = {}) => {
    const headers = { Authorization: `Bearer ${token}`, ...more };
    const request = keep(http.request({ host, port, path, headers, agent: false }));
    request.flushHeaders();
    return (await once(request, "response"))[0];
  };
  try {
    while (open.length < 520) await once(keep(net.connect(Number(port), host).resume()), "connect");
    await eventually("the oldest is closed", () => open[0].destroyed);
    const upload = await ask("not-a-token", "/-/k8s/api", { "Content-Length": 8_000_000 });
    assert.equal(upload.statusCode, 401, "a large body is not awaited");

    const watch = `/-/k8s/api/v1/namespaces/${ns}/pods?watch=1`;
    let answer;
    do answer = await ask(careless, watch);
    while (answer.statusCode === 200);
    assert.match((await answer.toArray()).join(""), /has 384 of the 512 connections that the dashboard/);
    assert.equal((await ask(colleague, watch)).statusCode, 429);
    assert.equal((await ask(other, watch.replace(ns, "careful"))).statusCode, 200);
    // A token opens no port on the dashboard's machine, and reaches no other cluster.
    assert.equal((await ask(other, "/-/forwards")).statusCode, 403);
    assert.equal((await ask(other, "/-/@elsewhere/context")).statusCode, 404);
  } finally {
    for (const connection of open) connection.destroy();
  }
});
