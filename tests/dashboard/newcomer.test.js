/** A newcomer's first minutes, with nothing but our binary and a browser. */

import path from "node:path";

import { inspect, sees, test } from "./browser.js";
import { REPOSITORY, namespace, orchestrator } from "./cluster.js";
import { choose, confirm, follow, openTab, pod, press, script } from "./objects.js";

test("a newcomer finds why a pod fails, reads its logs when it is gone, and goes back in time", async ({
  page,
}) => {
  const ns = await namespace("newcomer");
  const resources = { requests: { cpu: "10m", memory: "16Mi" }, limits: { memory: "64Mi" } };
  const failing = await script("app", "echo starting; echo 'ERROR cannot open /etc/shop.conf'; exit 3", {
    resources,
  });
  await orchestrator(["apply", "-n", ns, "-f", path.join(REPOSITORY, "orchestrator/examples/hello.yaml")]);
  await orchestrator("apply -f -", JSON.stringify(pod(ns, "broken", [failing])));

  await page.goto(`/?ns=${ns}`);
  await follow(page.getByRole("region", { name: "Needs attention" }), "broken");
  const problem = page.getByRole("region", { name: "Problem" });
  await sees(problem, /code 3/);
  await sees(problem, "cannot open /etc/shop.conf");
  await sees(page.getByRole("region", { name: "Why it waits" }), `orchestrator logs broken -n ${ns}`);
  await inspect(page, "pod-broken");

  await press(page, "Delete");
  await confirm(page, "Delete");
  await sees(page, /This Pod was deleted on/);
  await page.reload();
  await openTab(page, "Logs");
  await sees(page.getByRole("log"), "cannot open /etc/shop.conf");
  await inspect(page, "pod-deleted-logs");

  await follow(page, "See the cluster just before");
  await sees(page, "Read-only in the past");
  await follow(page.getByRole("navigation", { name: "Main" }), "Pods");
  await sees(page.getByRole("main"), "broken");

  await page.goto(`/resources/services/${ns}/hello`);
  await sees(page.getByRole("region", { name: "Ports" }), "80/TCP");
  await page.getByRole("region", { name: "Pods" }).getByRole("link").first().click();
  await follow(page.getByRole("region", { name: "Owners and children" }), "hello");
  await sees(page, "3/3 ready");
  await inspect(page, "deployment");
  await openTab(page, "Events");
  await sees(page, "ScalingReplicaSet");
  await choose(page, "More actions", "Delete");
  await confirm(page, "Delete");
});
