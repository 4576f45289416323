/**
 * @file Says what is wrong with one object and why, from its status and its Warning events.
 *
 * What is merely on its way is no finding. The rules for pods are the server's: see `pod-findings.js`.
 * The overview takes only the rules for nodes from here: see `surveys.js`.
 */

import { bytes, percent } from "../core/format.js";
import { conditionOf } from "../core/status.js";

/** @import { ClaimUsage } from "../core/claims.js" */
/** @import { KubeObject } from "../core/paths.js" */

/**
 * @typedef {object} Finding
 * @property {"bad" | "warn"} tone
 * @property {string} reason in Kubernetes' own word, such as `CrashLoopBackOff`
 * @property {string} why a sentence
 * @property {string} [message] what the cluster itself reported
 * @property {string} [hint] what to try
 * @property {string} [container] whose log tells more
 * @property {boolean} [previous] that log is of the run before the present one
 */

/** How long a claim may wait before it counts as stuck. */
const PATIENCE_MS = 60_000;

/** The shares of its capacity from which a volume is nearly full, and full. */
const [NEARLY_FULL, FULL] = [0.9, 0.99];

const PRESSURES = ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"];

/** @type {Record<string, (object: KubeObject, warnings: KubeObject[], now: number) => Finding | null>} */
const BY_KIND = {
  Node: explainNode,
  Deployment: explainDeployment,
  StatefulSet: explainMissingPods,
  DaemonSet: explainMissingPods,
  Job: explainJob,
  PersistentVolumeClaim: explainClaim,
};

/**
 * Null if nothing is wrong, or if the kind is not one that this module knows.
 * @param {KubeObject} object
 * @param {KubeObject[]} events about this object
 * @param {number} now
 * @param {ClaimUsage} [usage] if it is a claim
 */
export function explain(object, events, now, usage) {
  if (!Object.hasOwn(BY_KIND, object.kind)) return null;
  return BY_KIND[object.kind](object, warningsOf(events), now) ?? explainUsage(usage);
}

/** The newest first. @param {KubeObject[]} events */
export const warningsOf = (events) =>
  events.filter((event) => event.type === "Warning").sort((a, b) => lastSeen(b) - lastSeen(a));

/** When an event last happened, in milliseconds. @param {KubeObject} event */
export const lastSeen = (event) =>
  Date.parse(
    event.series?.lastObservedTime ??
      event.lastTimestamp ??
      event.eventTime ??
      event.metadata.creationTimestamp,
  );

/** @param {string | undefined} time @param {number} now */
const elapsed = (time, now) => (time ? now - Date.parse(time) : 0);

/** @param {KubeObject} node @returns {Finding | null} */
function explainNode(node) {
  const ready = conditionOf(node, "Ready");
  if (ready?.status === "False") {
    return { tone: "bad", reason: "NotReady", why: "The node cannot run pods.", message: ready.message };
  }
  if (ready?.status === "Unknown") {
    const hint = "Check that the machine is on, and that it reaches a master.";
    return {
      tone: "bad",
      reason: "NotReady",
      why: "The node has stopped reporting.",
      message: ready.message,
      hint,
    };
  }
  const reason = PRESSURES.find((type) => conditionOf(node, type)?.status === "True");
  if (!reason) return null;
  const why =
    reason === "NetworkUnavailable"
      ? "The node's network is not set up."
      : "The node is low on resources and may evict pods.";
  return { tone: "warn", reason, why, message: conditionOf(node, reason)?.message };
}

/** @param {KubeObject} deployment @returns {Finding | null} */
function explainDeployment(deployment) {
  const failure = conditionOf(deployment, "ReplicaFailure");
  if (failure?.status === "True") return cannotCreate(failure.message);
  const progress = conditionOf(deployment, "Progressing");
  if (progress?.reason !== "ProgressDeadlineExceeded") return null;
  const hint = "Undo rolls back to the previous revision.";
  return {
    tone: "bad",
    reason: progress.reason,
    why: "The roll-out is stuck.",
    message: progress.message,
    hint,
  };
}

/** @param {string | undefined} message @returns {Finding} */
const cannotCreate = (message) => ({
  tone: "bad",
  reason: "FailedCreate",
  why: "Its pods cannot be created.",
  message,
});

/** @param {KubeObject} workload @param {KubeObject[]} warnings */
function explainMissingPods({ spec, status = {} }, warnings) {
  const wanted = status.desiredNumberScheduled ?? spec?.replicas ?? 0;
  const failure = warnings.find((it) => it.reason === "FailedCreate");
  return failure && (status.currentNumberScheduled ?? status.replicas ?? 0) < wanted
    ? cannotCreate(failure.message)
    : null;
}

/** @param {KubeObject} job @param {KubeObject[]} warnings @returns {Finding | null} */
function explainJob(job, warnings) {
  const failed = conditionOf(job, "Failed");
  if (failed?.status === "True") {
    return {
      tone: "bad",
      reason: failed.reason ?? "Failed",
      why: "The job has failed.",
      message: failed.message,
    };
  }
  const failure = warnings.find((it) => it.reason === "FailedCreate");
  return failure && !job.status?.active && !job.status?.completionTime ? cannotCreate(failure.message) : null;
}

/** @param {KubeObject} claim @param {KubeObject[]} warnings @param {number} now @returns {Finding | null} */
function explainClaim({ metadata, spec, status }, warnings, now) {
  if (status?.phase === "Lost")
    return { tone: "bad", reason: "Lost", why: "The claim's volume no longer exists." };
  if (status?.phase !== "Pending") return null;
  const why = "The claim has no volume.";
  if (warnings.length > 0) return { tone: "warn", reason: "Pending", why, message: warnings[0].message };
  // A claim with a class may rightly wait for its first pod.
  if (spec?.storageClassName || elapsed(metadata.creationTimestamp, now) < PATIENCE_MS) return null;
  return { tone: "warn", reason: "Pending", why, hint: "No volume fits it, and it names no storage class." };
}

/** @param {ClaimUsage | undefined} usage @returns {Finding | null} */
function explainUsage({ used, capacity } = { used: 0 }) {
  if (!capacity || used < NEARLY_FULL * capacity) return null;
  return {
    tone: used < FULL * capacity ? "warn" : "bad",
    reason: "VolumeFillingUp",
    why: `The volume is ${percent(used / capacity)} full: ${bytes(capacity - used)} are left.`,
    hint: "Delete files, or let the claim request more storage.",
  };
}
