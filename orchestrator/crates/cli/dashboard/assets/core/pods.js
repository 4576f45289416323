/** @file What pages that hold all pods keep of each, and what they compute from it. */

import { essentials } from "./live.js";
import { podStatus } from "./status.js";
import { amountsOf, sum } from "./usage.js";

/** @import { KubeObject } from "./paths.js" */
/** @import { Amounts } from "./usage.js" */

/**
 * A pod without most of its spec, but with `summary`: its `status` in one word, and its `requests`.
 * @param {KubeObject} pod
 * @returns {KubeObject}
 */
export function trimPod(pod) {
  /** @param {any} container */
  const trim = ({ name, resources, restartPolicy }) => ({ name, resources, restartPolicy });
  const { nodeName, restartPolicy, readinessGates, containers = [], initContainers = [] } = pod.spec ?? {};
  return {
    kind: "Pod",
    metadata: essentials(pod.metadata),
    spec: {
      nodeName,
      restartPolicy,
      readinessGates,
      containers: containers.map(trim),
      initContainers: initContainers.map(trim),
    },
    status: pod.status,
    summary: { status: podStatus(pod), requests: requestsOf(pod) },
  };
}

/** @param {KubeObject} pod */
export const hasEnded = (pod) => pod.status?.phase === "Succeeded" || pod.status?.phase === "Failed";

/**
 * What the scheduler reserves for a pod: the most that its containers request at any one time.
 * @param {KubeObject} pod
 * @returns {Amounts}
 */
export function requestsOf({ spec }) {
  /** @param {any} holder */
  const requests = (holder) => amountsOf(holder?.resources?.requests);
  const sidecars = [];
  const stages = [];
  for (const container of spec?.initContainers ?? []) {
    stages.push(sum([...sidecars, requests(container)]));
    if (container.restartPolicy === "Always") sidecars.push(requests(container));
  }
  stages.push(sum([...sidecars, ...(spec?.containers ?? []).map(requests)]));
  const ofPod = requests(spec);
  const cpu = ofPod.cpu || Math.max(...stages.map((it) => it.cpu));
  const memory = ofPod.memory || Math.max(...stages.map((it) => it.memory));
  return sum([{ cpu, memory }, amountsOf(spec?.overhead)]);
}

/**
 * The workload that a pod belongs to, or the pod itself. A Deployment names each ReplicaSet after itself
 * and the hash in its pods' labels, which saves reading the ReplicaSets.
 * @param {KubeObject} pod
 * @returns {{apiVersion: string, kind: string, namespace?: string, name: string}}
 */
export function workloadOf({ metadata: { namespace, name, labels, ownerReferences } }) {
  const owner = ownerReferences?.find((it) => it.controller && it.kind !== "Node");
  if (!owner) return { apiVersion: "v1", kind: "Pod", namespace, name };
  const suffix = `-${labels?.["pod-template-hash"]}`;
  if (owner.kind === "ReplicaSet" && owner.name.endsWith(suffix)) {
    return {
      apiVersion: "apps/v1",
      kind: "Deployment",
      namespace,
      name: owner.name.slice(0, -suffix.length),
    };
  }
  return { apiVersion: owner.apiVersion, kind: owner.kind, namespace, name: owner.name };
}
