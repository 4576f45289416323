/** @file Members and placed objects, read from a hub's ClusterProfiles and Works. */

import { parseQuantity } from "../core/format.js";
import { conditionOf } from "../core/status.js";

/** @import { KubeObject, Metadata } from "../core/paths.js" */
/** @import { Tone } from "../core/status.js" */

/** @typedef {ReturnType<typeof memberOf>} Member */
/** @typedef {{work: Metadata, member: string, text: string, tone: Tone, message?: string}} Copy */
/**
 * @typedef {object} Placement
 * @property {string} resource
 * @property {string} kind
 * @property {string} [namespace]
 * @property {string} name
 * @property {string} policy `namespace/name`
 * @property {Copy[]} copies
 * @property {boolean} hasPods
 * @property {string} words what a search finds it by
 */

/** @type {Record<string, Tone>} */
const TONES = { Ready: "ok", Complete: "ok", Conflict: "bad", Rejected: "bad", Failed: "bad", Unknown: "warn" };
/** Copies that are merely in progress keep their place. @type {Partial<Record<Tone, number>>} */
const SEVERITY = { bad: 2, warn: 1 };

/** @param {KubeObject} profile */
export function memberOf(profile) {
  const { metadata, status } = profile;
  const health = conditionOf(profile, "ControlPlaneHealthy");
  const isHealthy = health?.status === "True";
  /** @type {[string, Tone]} */
  let [state, tone] = isHealthy ? ["Healthy", "ok"] : ["Silent", "bad"];
  if (!health) [state, tone] = ["Joining", "info"];
  if (metadata.deletionTimestamp) [state, tone] = ["Leaving", "info"];
  const labels = Object.entries(metadata.labels ?? {}).filter(([key]) => !key.endsWith("/cluster-manager"));
  /** @type {{name: string, value: string}[]} */
  const properties = status?.properties ?? [];
  return {
    name: metadata.name,
    metadata,
    isHealthy,
    state,
    tone,
    since: health?.lastTransitionTime,
    version: status?.version?.kubernetes,
    labels: labels.map((pair) => pair.join("=")),
    /** @param {string} name such as `free-cpu` */
    amount: (name) => parseQuantity(properties.find((it) => it.name.startsWith(`${name}.`))?.value),
  };
}

/** @param {KubeObject} work @returns {KubeObject} */
export function trimWork({ metadata: { name, namespace, uid }, spec, status }) {
  const unreported = { phase: spec.delete ? "Deleting" : "Pending" };
  return {
    metadata: { name, namespace, uid },
    template: { ...spec.object, kind: spec.kind, policy: spec.policy ?? "" },
    kept: spec.kept,
    hasPods: status?.replicas !== undefined,
    report: status?.observedRevision === spec.revision ? { ...status, objectStatus: undefined } : unreported,
  };
}

/**
 * Groups trimmed Works by their template: those with problems first, then workloads.
 * @param {Iterable<KubeObject>} works
 * @param {Member[]} members
 */
export function placements(works, members) {
  const byNamespace = new Map(members.map((it) => [`federation-member-${it.name}`, it]));
  /** The Works of one template have one name. @type {Map<string, Placement>} */
  const byName = new Map();
  for (const work of works) {
    const { metadata, template } = work;
    const member = byNamespace.get(metadata.namespace ?? "");
    if (!member) continue;
    const words = `${template.namespace ?? ""} ${template.name} ${template.kind}`;
    const placement = byName.get(metadata.name) ?? { ...template, copies: [], hasPods: false, words };
    const copy = copyOf(work, member);
    placement.copies.push(copy);
    placement.hasPods ||= work.hasPods;
    placement.words = `${placement.words} ${copy.text}`.toLowerCase();
    byName.set(metadata.name, placement);
  }
  /** @param {Copy} a @param {Copy} b */
  const worse = (a, b) => (SEVERITY[b.tone] ?? 0) - (SEVERITY[a.tone] ?? 0);
  for (const { copies } of byName.values()) copies.sort((a, b) => worse(a, b) || (a.member < b.member ? -1 : 1));
  return [...byName.values()].sort(
    (a, b) =>
      worse(a.copies[0], b.copies[0]) || Number(b.hasPods) - Number(a.hasPods) || (a.words < b.words ? -1 : 1),
  );
}

/** @param {KubeObject} work @param {Member} member @returns {Copy} */
function copyOf({ metadata, report, kept }, { name, isHealthy }) {
  const { phase = "Pending", replicas, availableReplicas, message } = isHealthy ? report : { phase: "Unknown" };
  let text = phase === "Ready" ? name : `${name} ${phase}`;
  if (replicas !== undefined && ["Ready", "Progressing"].includes(phase)) {
    text = `${name} ${availableReplicas ?? 0}/${replicas}`;
  }
  if (kept) text += ` (kept: ${kept})`;
  const tone = kept || phase === "Kept" ? "warn" : (TONES[phase] ?? "info");
  return { work: metadata, member: name, text, tone, message };
}
