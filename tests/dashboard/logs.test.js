/** The logs and graphs of a workload. */

import assert from "node:assert/strict";
import fs from "node:fs";

import { inspect, misses, sees, test } from "./browser.js";
import { apply, eventually, kubectl, namespace } from "./cluster.js";
import { choose, follow, pod, press, running, script, testbox, workload } from "./objects.js";

const SHOP = String.raw`
echo 'INFO listening on :8080'
for order in 1 2 3 4 5 6 7 8; do
  echo '{"level":"info","msg":"order placed","order":'$order',"took":"12ms"}'
  usleep 20000
done
echo 'level=warn msg="the pool is nearly empty" free=1'
echo '{"level":"error","msg":"payment refused","order":9007199254740993,"card":{"kind":"visa"}}'
printf '\033[32mgreen\033[0m <img src=x onerror=alert(1)> \033]8;;javascript:alert(2)\007link\033]8;;\007\n'
exec sleep 3600`;

/** Two pods that have written `SHOP`. They start at once, so that they are measured before it is needed. */
const shop = namespace("logs").then(async (ns) => {
  const resources = { requests: { cpu: "5m", memory: "2Mi" }, limits: { memory: "32Mi" } };
  await apply(workload(ns, "shop", 2, [await script("app", SHOP, { resources })]));
  return { ns, pods: await running(ns, "shop", 2) };
});

const linesOf = (page) => page.getByRole("log").getByRole("button", { name: /^\d\d:\d\d/ });
const hasLines = (page, count) =>
  eventually(`${count} lines`, async () => (await linesOf(page).count()) === count);
const say = (ns, name, text) => kubectl(["-n", ns, "exec", name, "--", "sh", "-c", `${text} >/proc/1/fd/1`]);

test("the logs of a workload are followed, searched, zoomed and downloaded", async ({ page }) => {
  const { ns, pods } = await shop;
  const log = page.getByRole("log");
  await page.goto(`/resources/deployments.apps/${ns}/shop?tab=logs`);
  await hasLines(page, 24);
  await sees(log, "green <img src=x onerror=alert(1)> link");
  assert.equal(await log.locator("img, a").count(), 0);
  await say(ns, pods[0], "echo written later");
  await sees(log, "written later");
  await inspect(page, "logs");

  await page.getByLabel("Level").selectOption("Errors");
  await hasLines(page, 2);
  await sees(log, "order=9007199254740993");
  await page.getByLabel("Level").selectOption("All levels");
  await hasLines(page, 25);
  await page.getByRole("searchbox", { name: "Search the logs" }).fill("order=7");
  await hasLines(page, 2);
  assert.equal((await log.locator("mark").allTextContents()).join(""), "order=7order=7");
  await page.getByRole("searchbox", { name: "Search the logs" }).fill("");
  await hasLines(page, 25);
  await page.getByRole("searchbox", { name: "Search the logs" }).fill("POOL is");
  await hasLines(page, 2);
  await log.locator("mark").nth(1).waitFor();
  assert.deepEqual(await log.locator("mark").allTextContents(), ["pool is", "pool is"]);
  await page.getByLabel("Context").selectOption("2");
  await hasLines(page, 10);
  await page.reload();
  await linesOf(page).nth(3).click();
  await inspect(page, "logs-search");

  const download = page.waitForEvent("download");
  await choose(page, "Log options", "Download");
  const file = fs.readFileSync(await (await download).path(), "utf8");
  assert.equal(file.match(/nearly empty/g).length, 2);

  await follow(log, "Show in context");
  await sees(log, "listening on :8080");
  await inspect(page, "logs-context");
  await page.goto(`/logs?ns=${ns}`);
  await hasLines(page, 25);
  await page.getByRole("slider", { name: /Lines over time/ }).press("Home");
  await page.keyboard.press("Enter");
  await misses(log, "written later");
  await sees(log, "listening on :8080");
  await page.getByRole("searchbox").fill("(");
  await press(page, ".*: Regular expression");
  await page.locator("[aria-invalid=true]").waitFor();
});

test("without the cluster's log search, the pods are read one by one", async ({ page }) => {
  const { ns, pods } = await shop;
  // A tab of its own, in which the path of the search is one that the cluster does not have.
  const plain = await page.context().newPage();
  await plain.routeWebSocket("**/-/socket", (socket) => {
    const server = socket.connectToServer();
    socket.onMessage((message) => server.send(message.replace("/orchestrator/v1/logs", "/absent")));
  });
  await plain.goto(`/resources/deployments.apps/${ns}/shop?tab=logs&level=error`);
  await hasLines(plain, 2);
  await say(ns, pods[1], "(echo INFO unwanted; echo ERROR wanted)");
  await sees(plain, "ERROR wanted");
  await hasLines(plain, 3);
  await plain.goto(`/resources/deployments.apps/${ns}/shop?tab=logs&grep=order%3D7`);
  await hasLines(plain, 2);
  await say(ns, pods[1], "(echo ERROR no card; echo '    at pay'; echo '    at main')");
  await plain.goto(`/resources/deployments.apps/${ns}/shop?tab=logs&grep=at+main`);
  await sees(plain.getByRole("log"), "at main");
  await plain.reload();
  await sees(plain, "ERROR no card");
  await hasLines(plain, 3);
  await plain.close();
});

test("a flood of lines leaves the page bounded, and a deleted pod's lines stay", async ({ page }) => {
  const { ns, pods } = await shop;
  await page.goto(`/logs?ns=${ns}`);
  await sees(page, "listening on :8080");
  await apply(
    pod(ns, "flood", [testbox("flood", "logs 3000 0 20 then cat /absent")], { restartPolicy: "Never" }),
  );
  await page.getByRole("button", { name: "Earlier lines" }).waitFor();
  await sees(page.getByRole("log"), "/absent");
  assert.ok((await page.locator(".log-row").count()) <= 1500);

  await kubectl(`-n ${ns} delete pod ${pods[1]} flood`);
  await eventually("the pod is marked as gone", async () => {
    await page.goto(`/logs?ns=${ns}&owner=Deployment/shop&grep=payment`);
    await sees(page, "payment");
    return page.getByText("gone", { exact: true }).isVisible();
  });
  await inspect(page, "logs-page");

  // A tab of its own, in which a download needs several pages.
  const paged = await page.context().newPage();
  await paged.routeWebSocket("**/-/socket", (socket) => {
    const server = socket.connectToServer();
    socket.onMessage((message) => server.send(message.replace(/limit=\d{4,}/, "limit=700")));
  });
  await paged.goto(`/logs?ns=${ns}&grep=line`);
  const download = paged.waitForEvent("download");
  await choose(paged, "Log options", "Download");
  const file = fs.readFileSync(await (await download).path(), "utf8");
  assert.deepEqual(file.match(/(?<= line )\d+/g).map(Number), [...Array(3000).keys()]);
  await paged.close();
});

test("graphs show usage beside requests and limits, also by keyboard", async ({ page }) => {
  const { ns } = await shop;
  await eventually("a measurement", async () =>
    /memory/.test(await kubectl(`get --raw /orchestrator/v1/usage/namespaces/${ns}/pods`)),
  );
  await page.goto(`/resources/deployments.apps/${ns}/shop?tab=graphs`);
  const memory = page.getByRole("figure", { name: "Memory" });
  await sees(memory.getByRole("listitem").filter({ hasText: "Limit" }), "32 MiB");
  const plot = memory.getByRole("slider");
  await plot.press("End");
  while (!/shop-\S+ [\d.]+ .iB/.test(await plot.getAttribute("aria-valuetext"))) {
    assert.notEqual(await plot.getAttribute("aria-valuenow"), "0");
    await plot.press("ArrowLeft");
  }
  await inspect(page, "graphs");
});
