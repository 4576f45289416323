/** The dashboard on a cluster of three masters. */

import assert from "node:assert/strict";

import { inspect, sees, test } from "./browser.js";
import { apply, eventually, get, kubectl, namespace, orchestrator } from "./cluster.js";
import { confirm, openTab, pod, press, running, testbox, workload } from "./objects.js";

const [named, other] = (await get("nodes")).items.map(({ metadata, status }) => {
  const { address } = status.addresses.find(({ type }) => type === "InternalIP");
  return { name: metadata.name, url: `https://${address}:6443` };
});
// A local cluster's kubeconfig has an address that the masters share, which would hide the loss of one.
await kubectl(`config set-cluster orchestrator --server=${named.url}`);

const SELECTED_NODE = "volume.kubernetes.io/selected-node";
const on = ({ name }) => ({ nodeSelector: { "kubernetes.io/hostname": name } });

test("a drain asks before it loses a pod, and waits for a disruption budget", async ({ page }) => {
  const ns = await namespace("drain");
  const node = other;
  await apply(
    workload(ns, "web", 1, [testbox("web", "http")], on(node)),
    pod(ns, "lone", [testbox("lone", "http")], on(node)),
    {
      apiVersion: "v1",
      kind: "PersistentVolumeClaim",
      metadata: { namespace: ns, name: "data", annotations: { [SELECTED_NODE]: node.name } },
      spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Mi" } } },
    },
  );
  await kubectl(`-n ${ns} create pdb web --selector=app=web --min-available=1`);
  const [guarded] = await running(ns, "web");
  await running(ns, "lone");
  await kubectl(`-n ${ns} wait pvc/data --for=jsonpath={.status.phase}=Bound`);
  await page.goto(`/resources/nodes/${node.name}`);
  await sees(page.getByRole("region", { name: "Pods" }), guarded);
  await inspect(page, "node");

  const dialog = page.getByRole("dialog");
  await press(page, "Drain");
  await sees(dialog, `the volume of claim ${ns}/data`);
  await press(dialog, "Drain");
  await sees(dialog.getByRole("alert"), `${ns}/lone`);
  assert.equal((await get(`node/${node.name}`)).spec.unschedulable, undefined);
  await dialog.getByRole("checkbox", { name: /without a controller/ }).check();
  await press(dialog, "Drain");
  await sees(dialog.getByRole("row", { name: guarded }), /disruption budget web/);
  await inspect(page, "drain");
  await kubectl(`-n ${ns} delete pdb web`);
  await sees(dialog, "The node is drained");
  await confirm(page, "Done");
  assert.deepEqual((await get(`-n ${ns} pods --field-selector=spec.nodeName=${node.name}`)).items, []);

  await press(page, "Uncordon");
  await running(ns, "web");
  await press(page, "Cordon");
  await sees(page, "SchedulingDisabled");
  await press(page, "Uncordon");
});

test("a table goes on updating after the loss of the kubeconfig's master", async ({ page }) => {
  const ns = await namespace("loss");

  const logging = (name, node) => pod(ns, name, [testbox(name, "logs 1 0 20 then http")], on(node));
  await apply(logging("lost", named), logging("kept", other));
  await Promise.all([running(ns, "lost"), running(ns, "kept")]);
  await page.goto(`/resources/configmaps?ns=${ns}`);
  await kubectl(`-n ${ns} create configmap before-the-loss`);
  await sees(page, "before-the-loss");

  await orchestrator(`machine stop --power-off ${named.name}`);
  const object = { apiVersion: "v1", kind: "ConfigMap", metadata: { namespace: ns, name: "after-the-loss" } };
  const write = `--server=${other.url} --request-timeout=3s apply --validate=false -f -`;
  await eventually("another master writes", () => kubectl(write, JSON.stringify(object)));
  await sees(page, "after-the-loss");

  await page.goto(`/resources/namespaces/${ns}`);
  await openTab(page, "Logs");
  await sees(page.getByRole("log"), "kept");
  await sees(page, `Node ${named.name} did not answer`);
  await inspect(page, "logs-unreachable");
});
