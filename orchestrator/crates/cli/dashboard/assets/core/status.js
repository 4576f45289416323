/** @file The status of a pod in one word, and the colour that such words have. */

/** @import { KubeObject } from "./paths.js" */

/** @typedef {"ok" | "warn" | "bad" | "info" | "neutral"} Tone */

/** @type {[Tone, RegExp][]} */
const TONES = [
  ["bad", /Err|BackOff|Fail|OOM|NotReady|Evicted|Lost|Invalid|Exceeded|CannotRun|ExitCode|Signal|Unhealthy/],
  ["warn", /Pending|Unknown|Warning|Unschedulable|SchedulingDisabled|SchedulingGated|Released|Degraded/],
  ["info", /Creating|Initializing|^Init:|Terminating|Progressing|Updating/],
  ["ok", /^(Running|Ready|Active|Bound|Available|Healthy|Established|Approved|Synced)/],
];

/**
 * The tone of a status such as `Running` or `Init:CrashLoopBackOff`.
 * @param {string} status
 * @returns {Tone}
 */
export function toneOf(status) {
  return TONES.find(([, pattern]) => pattern.test(status))?.[0] ?? "neutral";
}

/**
 * A condition of an object's status.
 * @param {KubeObject} object
 * @param {string} type
 * @returns {{status: string, reason?: string, message?: string, lastTransitionTime?: string} | undefined}
 */
export function conditionOf(object, type) {
  return object.status?.conditions?.find((/** @type {any} */ condition) => condition.type === type);
}

/**
 * What the STATUS column of `kubectl get pods` says.
 * @param {KubeObject} pod
 * @returns {string}
 */
export function podStatus(pod) {
  const { phase = "Pending", reason, containerStatuses = [] } = pod.status ?? {};
  if (pod.metadata.deletionTimestamp && phase !== "Succeeded" && phase !== "Failed") {
    return reason === "NodeLost" ? "Unknown" : "Terminating";
  }
  if (conditionOf(pod, "PodScheduled")?.reason === "SchedulingGated") return "SchedulingGated";
  const initializing = conditionOf(pod, "Initialized")?.status !== "True" && initStatus(pod);
  if (initializing) return initializing;
  /** @type {string[]} */
  const reasons = containerStatuses.map(stoppedReason).filter(Boolean);
  if (reasons[0] !== "Completed") return reasons[0] ?? reason ?? phase;
  if (!containerStatuses.some((/** @type {any} */ it) => it.ready && it.state?.running)) {
    return reasons.find((it) => it !== "Completed") ?? "Completed";
  }
  return conditionOf(pod, "Ready")?.status === "True" ? "Running" : "NotReady";
}

/** @param {KubeObject} pod */
function initStatus(pod) {
  /** @type {any[]} */
  const specs = pod.spec?.initContainers ?? [];
  for (const [index, status] of (pod.status?.initContainerStatuses ?? []).entries()) {
    const isSidecar = specs.find((spec) => spec.name === status.name)?.restartPolicy === "Always";
    if (status.state?.terminated?.exitCode === 0 || (isSidecar && status.started)) continue;
    const reason = stoppedReason(status);
    return `Init:${reason && reason !== "PodInitializing" ? reason : `${index}/${specs.length}`}`;
  }
  return undefined;
}

/** Why a container is not running. @param {any} status @returns {string | undefined} */
function stoppedReason({ state: { waiting, terminated } = { waiting: null, terminated: null } }) {
  if (!terminated) return waiting?.reason;
  return (
    terminated.reason ||
    (terminated.signal ? `Signal:${terminated.signal}` : `ExitCode:${terminated.exitCode}`)
  );
}
