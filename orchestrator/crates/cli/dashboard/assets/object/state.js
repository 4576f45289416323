/** @file The state of any object in a word or two. */

import { conditionOf, podStatus, toneOf } from "../core/status.js";

/** @import { KubeObject, Resource } from "../core/paths.js" */
/** @import { Tone } from "../core/status.js" */

/** @typedef {[text: string, tone: Tone]} State */

/** @param {string} text @returns {State} */
const worded = (text) => [text, toneOf(text)];

/** @param {KubeObject} object @param {string} type */
const holds = (object, type) => conditionOf(object, type)?.status === "True";

/** @param {Resource} resource @param {KubeObject} object @returns {State | undefined} */
export function stateOf({ id }, object) {
  const { spec, status } = object;
  if (id === "pods") {
    const text = podStatus(object);
    return text === "Running" && !holds(object, "Ready") ? ["Not ready", "warn"] : worded(text);
  }
  if (object.metadata.deletionTimestamp) return worded("Terminating");
  switch (id) {
    case "deployments.apps":
      if (spec.paused) return ["Paused", "warn"];
      return status?.replicas > (status?.updatedReplicas ?? 0)
        ? ["Rolling out", "info"]
        : readiness(status?.readyReplicas, spec.replicas);
    case "statefulsets.apps":
    case "replicasets.apps":
    case "replicationcontrollers":
      return readiness(status?.readyReplicas, spec.replicas);
    case "daemonsets.apps":
      return readiness(status?.numberReady, status?.desiredNumberScheduled);
    case "jobs.batch":
      return worded(["Failed", "Complete", "Suspended"].find((type) => holds(object, type)) ?? "Running");
    case "cronjobs.batch":
      return spec.suspend ? ["Suspended", "warn"] : undefined;
    case "nodes":
      return worded(
        !holds(object, "Ready") ? "NotReady" : spec?.unschedulable ? "SchedulingDisabled" : "Ready",
      );
  }
  if (typeof status?.phase === "string") return worded(status.phase);
  const main =
    Array.isArray(status?.conditions) &&
    ["Ready", "Available", "Established"].find((type) => conditionOf(object, type));
  if (!main) return undefined;
  return holds(object, main) ? [main, "ok"] : [`Not ${main.toLowerCase()}`, "warn"];
}

/** @returns {State} */
function readiness(ready = 0, wanted = 0) {
  if (wanted === 0 && ready === 0) return ["Scaled to 0", "neutral"];
  return [`${ready}/${wanted} ready`, ready >= wanted ? "ok" : ready === 0 ? "bad" : "warn"];
}
