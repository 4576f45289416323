/** The overview and the page of nodes. */

import assert from "node:assert/strict";

import { inspect, sees, test } from "./browser.js";
import { apply, eventually, get, kubectl, namespace } from "./cluster.js";
import { follow, openTab, pod, script } from "./objects.js";
import { openShop } from "./shop.js";

/** Starts a pod that fills 95 % of a claim, whose volume was backed up three hours ago. */
async function fillClaim(namespace, name) {
  const resources = { requests: { storage: "16Mi" } };
  const spec = { storageClassName: "local-path-sized", accessModes: ["ReadWriteOnce"], resources };
  const fill = "dd if=/dev/zero of=/data/file bs=3891 count=$(stat -f -c %a /data); sleep 999";
  const container = await script("c", fill, { volumeMounts: [{ name, mountPath: "/data" }] });
  await apply(
    { apiVersion: "v1", kind: "PersistentVolumeClaim", metadata: { namespace, name }, spec },
    pod(namespace, name, [container], { volumes: [{ name, persistentVolumeClaim: { claimName: name } }] }),
  );
  const bound = async () => (await get(`-n ${namespace} pvc/${name}`)).spec.volumeName;
  const volume = await eventually("the claim is bound", bound);
  const time = new Date(Date.now() - 3 * 3_600_000).toISOString();
  const notes = [`last-backup=${time}`, `backup-failure=${time} no bucket`];
  await kubectl(["annotate", `pv/${volume}`, ...notes.map((note) => `orchestrator.local/${note}`)]);
}

test("the overview says what is wrong and why, until it is mended", async ({ page }) => {
  const ns = await openShop("overview", { names: ["cart", "checkout", "recommender", "mailer", "reviews"] });
  await fillClaim(ns, "ledger");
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

  await eventually("the claim is measured as full", async () => {
    const path = `/orchestrator/v1/usage/namespaces/${ns}/persistentvolumeclaims?range=1m`;
    return JSON.parse(await kubectl(`get --raw ${path}`)).items[0].series.disk.some((used) => used > 8e6);
  });
  await page.goto(`/resources/persistentvolumeclaims?ns=${ns}`);
  await sees(page.getByRole("row", { name: /ledger/ }), "MiB (9");
  await follow(page, "ledger");
  await sees(page.getByRole("region", { name: "Files" }), "3h ago: no bucket");
  await sees(page.getByRole("region", { name: "Problem" }), "% full");
  await inspect(page, "claim");
  await openTab(page, "Graphs");
  await sees(page.getByRole("figure", { name: "Disk" }), "Capacity");
  await page.goto(`/?ns=${ns}`);
  await sees(problem("ledger"), "% full");

  await kubectl(`-n ${ns} delete pod/ledger pvc/ledger --wait=false`);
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

test("the overview finds what `why` finds, also in ready pods and in the past", async ({ page }) => {
  const ns = await namespace("nowhere");
  await kubectl(`-n ${ns} create service clusterip typo --tcp=80`);
  await apply(pod(ns, "deaf", [await script("c", "sleep 999")]));
  await kubectl(`-n ${ns} label pod deaf app=deaf --overwrite`);
  await kubectl(`-n ${ns} create service clusterip deaf --tcp=80`);
  await kubectl(
    `-n ${ns} create ingress door --rule=shop.example/cart*=gone:80,tls --rule=*.shop.example/=typo:80`,
  );
  const caller = await script("c", "echo 'ERROR cannot load the basket'; sleep 999", {
    env: [{ name: "BACKEND_URL", value: "http://deaf:80" }],
    ports: [{ containerPort: 8080, hostPort: 18462 }],
  });
  await apply(pod(ns, "caller", [caller]), {
    apiVersion: "networking.k8s.io/v1",
    kind: "NetworkPolicy",
    metadata: { namespace: ns, name: "wall" },
    spec: { podSelector: { matchLabels: { app: "caller" } }, policyTypes: ["Egress"] },
  });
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
  await sees(problems, "Pod deaf listens on no port");
  const row = problems.getByRole("listitem").filter({ has: page.getByRole("heading", { name: "caller" }) });
  await sees(row, "Its host port 18462 leads to TCP port 8080");
  await sees(row, /NetworkPolicy \S*wall/);
  await row.getByText("Causes and remedies").click();
  await sees(row.locator("pre"), "cannot load the basket");

  const { now } = JSON.parse(await kubectl("get --raw /orchestrator/v1/history"));
  await kubectl(`-n ${ns} delete service typo`);
  await page.goto(`/?ns=${ns}&at=${now}`);
  await sees(problems, "Its selector app=typo matches no running pod");
  await sees(page, "only examined in the present");
  await kubectl(`delete namespace ${ns} --wait=false`);
});
