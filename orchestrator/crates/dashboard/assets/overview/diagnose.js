/**
 * @file Says what is wrong with one object and why, from its status and its Warning events.
 *
 * What is merely on its way, such as a pod that has just started and is not ready yet, is no finding.
 */

import { count, duration } from "../core/format.js";
import { conditionOf } from "../core/status.js";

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

/** How long starting or stopping may take before it counts as stuck. */
const PATIENCE_MS = 60_000;
/** How long a failure that is over stays worth a mention. */
const RECENT_MS = 10 * 60_000;

const IMAGE_REASONS = ["ErrImagePull", "ImagePullBackOff", "InvalidImageName"];
const STARTING_REASONS = ["ContainerCreating", "PodInitializing"];
const PRESSURES = ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"];

/** @type {Record<number, string>} */
const EXIT_HINTS = {
  0: "It ends without an error and is restarted. A program that is meant to finish belongs in a Job.",
  126: "Code 126 means that the command is not executable.",
  127: "Code 127 means that the command was not found in the image.",
  137: "Code 137 means that it was killed (SIGKILL).",
  139: "Code 139 means a segmentation fault (SIGSEGV).",
  143: "Code 143 means that it was asked to stop (SIGTERM).",
};

/** @type {Record<string, (object: KubeObject, warnings: KubeObject[], now: number) => Finding | null>} */
const BY_KIND = {
  Pod: explainPod,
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
 */
export function explain(object, events, now) {
  if (!Object.hasOwn(BY_KIND, object.kind)) return null;
  const warnings = events.filter((it) => it.type === "Warning").sort((a, b) => lastSeen(b) - lastSeen(a));
  return BY_KIND[object.kind](object, warnings, now);
}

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

/** @param {KubeObject} pod @param {KubeObject[]} warnings @param {number} now @returns {Finding | null} */
function explainPod(pod, warnings, now) {
  const { deletionTimestamp, finalizers } = pod.metadata;
  const { phase, reason, message, initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
  if (deletionTimestamp) {
    if (elapsed(deletionTimestamp, now) < PATIENCE_MS) return null;
    const cause = finalizers?.length
      ? `waits for ${finalizers.join(", ")}`
      : "its node has not confirmed that it stopped";
    return { tone: "warn", reason: "Terminating", why: `The pod was deleted, but ${cause}.` };
  }
  if (phase === "Succeeded") return null;
  if (phase === "Failed" && reason) return { tone: "warn", reason, why: "The pod was stopped.", message };
  const scheduled = conditionOf(pod, "PodScheduled");
  if (scheduled?.status === "False") {
    if (scheduled.reason === "SchedulingGated") return null;
    return {
      tone: "bad",
      reason: "Unschedulable",
      why: "No node can take the pod.",
      message: scheduled.message?.replace(/ preemption: .*/s, ""),
    };
  }
  for (const status of [...initContainerStatuses, ...containerStatuses]) {
    const finding = explainWaiting(status, warnings) ?? explainExit(pod, status, warnings, now);
    if (finding) return finding;
  }
  return conditionOf(pod, "Ready")?.status === "True" ? null : explainUnready(pod, warnings, now);
}

/** A container that cannot be started. @param {any} status @param {KubeObject[]} warnings @returns {Finding | null} */
function explainWaiting({ name, image, state }, warnings) {
  const { reason, message } = state?.waiting ?? {};
  if (!reason || reason === "CrashLoopBackOff" || STARTING_REASONS.includes(reason)) return null;
  if (reason === "ErrImageNeverPull")
    return { tone: "bad", reason, why: `The image ${image} is not on the node.`, message };
  if (IMAGE_REASONS.includes(reason)) {
    // While the kubelet backs off, only the event may still have the registry's answer.
    const failure = warnings.find((it) => it.message?.startsWith("Failed to pull image"));
    return {
      tone: "bad",
      reason,
      why: `The image ${image} cannot be pulled.`,
      message: failure?.message.replace(/^Failed to pull image ".*?": /, "") ?? message,
      hint: "Check its name and tag, and imagePullSecrets if the registry is private.",
    };
  }
  const isConfig = reason === "CreateContainerConfigError";
  const why = `Container ${name} ${isConfig ? "lacks part of its configuration" : "cannot be started"}.`;
  return { tone: "bad", reason, why, message };
}

/**
 * A container that has failed, or keeps ending.
 * @param {KubeObject} pod @param {any} status @param {KubeObject[]} warnings @param {number} now
 * @returns {Finding | null}
 */
function explainExit(pod, { name, state = {}, lastState, restartCount, ready }, warnings, now) {
  const exit = state.terminated ?? lastState?.terminated;
  if (!exit) return null;
  const isInit = pod.spec.initContainers?.some((/** @type {any} */ it) => it.name === name);
  if (state.terminated?.exitCode === 0 && (isInit || restartCount === 0)) return null;
  const isOld = elapsed(state.running?.startedAt, now) > RECENT_MS;
  if (state.running && (isOld || (restartCount < 2 && exit.reason !== "OOMKilled"))) return null;

  const subject = `${isInit ? "Init container" : "Container"} ${name}`;
  const times = restartCount === 1 ? "once" : `${count(restartCount)} times`;
  const restarts = restartCount > 0 ? ` and has restarted ${times}` : "";
  // A container in a crash loop is ready for a moment after each start.
  const tone = ready && elapsed(state.running?.startedAt, now) > PATIENCE_MS ? "warn" : "bad";
  const log = { container: name, previous: !state.terminated };
  if (exit.reason === "OOMKilled") {
    const spec = [...pod.spec.containers, ...(pod.spec.initContainers ?? [])].find((it) => it.name === name);
    const limit = spec?.resources?.limits?.memory;
    const hint = limit ? `Its limit is ${limit}.` : "It has no limit, so the node ran short.";
    return { tone, reason: "OOMKilled", why: `${subject} ran out of memory${restarts}.`, hint, ...log };
  }
  const reason =
    restartCount === 0 && !state.waiting
      ? exit.reason || "Error"
      : tone === "bad"
        ? "CrashLoopBackOff"
        : "Restarting";
  if (exit.reason === "StartError" || exit.reason === "ContainerCannotRun") {
    return { tone, reason, why: `${subject} cannot be started.`, message: exit.message };
  }
  const probe = warnings.find((it) => /^(Liveness|Startup) probe/.test(it.message) && isAbout(it, name));
  if (probe && lastSeen(probe) >= Date.parse(exit.startedAt) && [0, 137, 143].includes(exit.exitCode)) {
    const why = `${subject} fails its ${probe.message.split(" ")[0].toLowerCase()} probe${restarts}.`;
    return { tone, reason, why, message: probeOutput(probe), ...log };
  }
  const why = `${subject} exited with code ${exit.exitCode}${restarts}.`;
  return { tone, reason, why, message: exit.message, hint: EXIT_HINTS[exit.exitCode], ...log };
}

/** Nothing for a probe that failed without a word. @param {KubeObject} event */
const probeOutput = ({ message }) => (/failed:\s*$/.test(message) ? undefined : message);

/** @param {KubeObject} event @param {string} container */
const isAbout = (event, container) => event.involvedObject?.fieldPath?.endsWith(`{${container}}`) ?? true;

/** @param {KubeObject} pod @param {KubeObject[]} warnings @param {number} now @returns {Finding | null} */
function explainUnready(pod, warnings, now) {
  const ready = conditionOf(pod, "Ready");
  const waited = elapsed(ready?.lastTransitionTime ?? pod.metadata.creationTimestamp, now);
  const running = pod.status?.containerStatuses?.find(
    (/** @type {any} */ it) => it.state?.running && !it.ready,
  );
  const probe = warnings.find((it) => it.reason === "Unhealthy");
  // A few failed probes are part of an ordinary start.
  if (running && probe && ((probe.series?.count ?? probe.count) >= 3 || waited > PATIENCE_MS)) {
    const why = `Container ${running.name} runs, but fails its probe and gets no traffic.`;
    return { tone: "warn", reason: "NotReady", why, message: probeOutput(probe), container: running.name };
  }
  const obstacle = warnings.find((it) => /Mount|Volume|SandBox|Network/.test(it.reason));
  if (pod.status?.phase === "Pending" && obstacle) {
    const what = /Mount|Volume/.test(obstacle.reason)
      ? "A volume of the pod cannot be mounted"
      : "The pod cannot be set up";
    return { tone: "bad", reason: obstacle.reason, why: `${what}.`, message: obstacle.message };
  }
  if (waited < PATIENCE_MS) return null;
  const [reason, state] = pod.status?.phase === "Pending" ? ["Pending", "starting"] : ["NotReady", "unready"];
  const why = `The pod has been ${state} for ${duration(waited)}.`;
  return {
    tone: "warn",
    reason,
    why,
    message: warnings[0]?.message ?? ready?.message,
    container: running?.name,
  };
}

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
      : "The node runs short and may evict pods.";
  return { tone: "warn", reason, why, message: conditionOf(node, reason)?.message };
}

/** @param {KubeObject} deployment @returns {Finding | null} */
function explainDeployment(deployment) {
  const failure = conditionOf(deployment, "ReplicaFailure");
  if (failure?.status === "True") return cannotCreate(failure.message);
  const progress = conditionOf(deployment, "Progressing");
  if (progress?.reason !== "ProgressDeadlineExceeded") return null;
  const hint = "Undo goes back to the revision before.";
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
