/** The overview and the page of nodes. */

import assert from "node:assert/strict";

import { inspect, sees, test } from "./browser.js";
import { apply, eventually, get, kubectl, namespace } from "./cluster.js";
import { follow } from "./objects.js";
import { openShop } from "./shop.js";

test("the overview says what is wrong and why, until it is mended", async ({ page }) => {
  const ns = await openShop("overview", { names: ["cart", "checkout", "recommender", "mailer", "reviews"] });
  await page.goto(`/?ns=${ns}`);
  const problems = page.getByRole("region", { name: "Needs attention" }).getByRole("listitem");
  const problem = (name) => problems.filter({ has: page.getByRole("heading", { name }) });

  await sees(problem("checkout"), "exited with code 1");
  await sees(problem("checkout"), "password authentication failed");
  await sees(problem("checkout"), "2 pods");
  await sees(problem("recommender"), "Insufficient memory");
  await sees(problem("mailer"), 'secret "smtp-login" not found');
  await sees(problem("reviews"), "can't open '/tmp/ready'");
  await sees(page.getByRole("region", { name: "Workloads" }), "2/2");
  await problem("cart").waitFor({ state: "detached" });
  await inspect(page, "overview");

  await kubectl(`-n ${ns} delete deployment checkout recommender mailer reviews --wait=false`);
  await sees(page, "Nothing needs attention");

  const [{ metadata }] = (await get("nodes")).items;
  await follow(page.getByRole("navigation", { name: "Main" }), "Nodes");
  const node = page.getByRole("region", { name: metadata.name });
  await node.getByRole("img", { name: /^Memory: \d+%/ }).waitFor();
  const carts = node.getByRole("link", { name: /^cart-/ });
  await eventually("the node shows both pods", async () => (await carts.count()) === 2);
  await inspect(page, "nodes");
  await page.getByRole("searchbox").fill("zone=nowhere");
  await sees(page, "Nothing matches");
  await kubectl(`delete namespace ${ns} --wait=false`);
});

test("the overview finds a Service, an Ingress and an autoscaler that lead nowhere", async ({ page }) => {
  const ns = await namespace("nowhere");
  await kubectl(`-n ${ns} create service clusterip typo --tcp=80`);
  await kubectl(
    `-n ${ns} create ingress door --rule=shop.example/cart*=gone:80,tls --rule=*.shop.example/=typo:80`,
  );
  await apply({
    apiVersion: "autoscaling/v2",
    kind: "HorizontalPodAutoscaler",
    metadata: { namespace: ns, name: "scaler" },
    spec: { maxReplicas: 2, scaleTargetRef: { apiVersion: "apps/v1", kind: "Deployment", name: "gone" } },
  });
  await page.goto(`/resources/ingresses.networking.k8s.io/${ns}/door`);
  const host = page.getByRole("link", { name: "shop.example" });
  assert.equal(await host.getAttribute("href"), "https://shop.example/cart");
  await page.goto(`/resources/horizontalpodautoscalers.autoscaling/${ns}/scaler`);
  await sees(page.getByRole("region", { name: "Metrics" }), "80% of the request");
  await page.goto(`/resources/events?ns=${ns}`);
  await sees(page, /"gone" not found/);
  await inspect(page, "events");

  await page.goto(`/?ns=${ns}`);
  const problems = page.getByRole("region", { name: "Needs attention" });
  await sees(problems, "Its selector app=typo matches no running pod");
  await sees(problems, "The Service gone, for port 80, does not exist");
  await sees(problems, "the replicas of Deployment gone");
  await kubectl(`delete namespace ${ns} --wait=false`);
});
