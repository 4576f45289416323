/** @file The present CPU and memory of nodes and pods, from `metrics.k8s.io`. */

import { api } from "./api.js";
import { parseQuantity } from "./format.js";
import { apiPath } from "./paths.js";
import { every } from "./timers.js";

/** @import { KubeObject, Metadata } from "./paths.js" */
/** @import { View } from "./router.js" */

/** Cores and bytes. @typedef {{cpu: number, memory: number}} Amounts */

/** The kubelets measure this often. */
const PERIOD_MS = 15_000;

/** The usage of all pods comes in one answer, which for more pods is too large to poll. */
export const MAX_MEASURED_PODS = 2000;

/** @param {Pick<Metadata, "name" | "namespace">} metadata */
export const usageKey = ({ namespace, name }) => `${namespace ?? ""}/${name}`;

/** @param {{cpu?: string, memory?: string} | undefined} list @returns {Amounts} */
export const amountsOf = (list) => ({
  cpu: parseQuantity(list?.cpu) || 0,
  memory: parseQuantity(list?.memory) || 0,
});

/** @param {Iterable<Amounts>} amounts @returns {Amounts} */
export function sum(amounts) {
  const total = { cpu: 0, memory: 0 };
  for (const { cpu, memory } of amounts) {
    total.cpu += cpu;
    total.memory += memory;
  }
  return total;
}

/**
 * Reports usage by `usageKey` until the view ends. Reports nothing for the past, or if the user may not
 * read it or the cluster does not measure.
 * @param {"nodes" | "pods"} plural
 * @param {Pick<View, "namespace" | "at" | "signal">} view
 * @param {(usage: Map<string, Amounts>) => void} onUsage
 */
export function pollUsage(plural, { namespace, at, signal }, onUsage) {
  if (at) return;
  const resource = { group: "metrics.k8s.io", version: "v1beta1", plural, namespaced: plural === "pods" };
  void every(PERIOD_MS, signal, async () => {
    /** @type {{items: KubeObject[]} | null} */
    const list = await api(apiPath(resource, namespace), { signal }).catch(() => null);
    if (list?.items) onUsage(new Map(list.items.map((item) => [usageKey(item.metadata), totalOf(item)])));
  });
}

/** @param {KubeObject} metrics of a node, or of a pod and its containers */
const totalOf = (metrics) =>
  sum((metrics.containers ?? [metrics]).map((/** @type {any} */ part) => amountsOf(part.usage)));
