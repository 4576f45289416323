/**
 * @file The cluster's problems, one for each workload however many of its pods are affected.
 *
 * A change examines only the object concerned. Time alone can make or end a finding, so `review` examines
 * all objects again.
 */

import { hasEnded, workloadOf } from "../core/pods.js";
import { explain } from "./diagnose.js";

/** @import { ClaimUsage } from "../core/claims.js" */
/** @import { KubeObject } from "../core/paths.js" */
/** @import { Finding } from "./diagnose.js" */
/** @import { PodFindings } from "./pod-findings.js" */

/** @typedef {{apiVersion: string, kind: string, namespace?: string, name: string}} Subject */

/**
 * @typedef {object} Problem
 * @property {string} key
 * @property {Subject} subject
 * @property {Finding} finding the most telling one: a pod's, if there is any
 * @property {KubeObject} source the object that has this finding
 * @property {Finding} [consequence] the workload's own finding, beside its pod's
 * @property {number} pods how many are affected
 */

/** @param {Pick<Subject, "kind" | "namespace" | "name">} subject */
export const keyOf = ({ kind, namespace, name }) => `${kind}/${namespace ?? ""}/${name}`;

/** @param {KubeObject} object @returns {Subject} */
function subjectOf(object) {
  const { apiVersion, kind, metadata } = object;
  return kind === "Pod"
    ? workloadOf(object)
    : { apiVersion, kind, namespace: metadata.namespace, name: metadata.name };
}

export class Problems {
  /** By UID, as are the next two. @type {Map<string, KubeObject>} */
  #objects = new Map();
  /** @type {Map<string, Map<string, KubeObject>>} */
  #eventsAbout = new Map();
  /** @type {Map<string, Finding>} */
  #findings = new Map();
  /** The UID of the object that each event is about. @type {Map<string, string>} */
  #involved = new Map();
  /** By the UID of each claim, for the next `review`. @type {Map<string, ClaimUsage>} */
  claimUsage = new Map();
  #pods;

  /** @param {PodFindings} pods holds the findings of pods */
  constructor(pods) {
    this.#pods = pods;
  }

  /** @param {string} uid @param {KubeObject | undefined} object undefined if deleted @param {number} now */
  setObject(uid, object, now) {
    if (object) this.#objects.set(uid, object);
    else this.#objects.delete(uid);
    this.#examine(uid, now);
  }

  /** @param {string} uid @param {KubeObject | undefined} event undefined if deleted @param {number} now */
  setEvent(uid, event, now) {
    const involved = event?.involvedObject?.uid ?? this.#involved.get(uid);
    if (!involved) return;
    const events = this.#eventsAbout.get(involved) ?? new Map();
    if (event) {
      this.#involved.set(uid, involved);
      this.#eventsAbout.set(involved, events.set(uid, event));
    } else {
      this.#involved.delete(uid);
      if (events.delete(uid) && events.size === 0) this.#eventsAbout.delete(involved);
    }
    this.#examine(involved, now);
  }

  /** @param {number} now */
  review(now) {
    this.#pods.review();
    for (const [uid, { kind }] of this.#objects) if (kind !== "Pod") this.#examine(uid, now);
  }

  /** @param {string} uid @param {number} now */
  #examine(uid, now) {
    const source = this.#objects.get(uid);
    const events = [...(this.#eventsAbout.get(uid)?.values() ?? [])];
    if (source?.kind === "Pod") return this.#pods.set(source, events);
    if (!source) this.#pods.delete(uid);
    const finding = source && explain(source, events, now, this.claimUsage.get(uid));
    if (finding) this.#findings.set(uid, finding);
    else this.#findings.delete(uid);
  }

  /**
   * The problems, nodes first as they may cause the others, then the severe ones.
   * @param {Iterable<KubeObject>} jobs all of them, to leave out failures that a later run has made good
   * @returns {Problem[]}
   */
  list(jobs) {
    const settled = settledJobs(jobs);
    /** @type {Map<string, Problem>} */
    const problems = new Map();
    /** @type {Map<string, Finding>} */
    const ofWorkloads = new Map();
    for (const uid of [...this.#findings.keys(), ...this.#pods.uids()]) {
      const finding = this.#findings.get(uid) ?? this.#pods.get(uid);
      const source = this.#objects.get(uid);
      if (!finding || !source) continue;
      const subject = subjectOf(source);
      const key = keyOf(subject);
      // A controller replaces a pod that has ended, such as an evicted one.
      const isReplaced = hasEnded(source) && subject.kind !== "Pod" && subject.kind !== "Job";
      if (isReplaced || settled.has(key)) continue;
      const problem = problems.get(key) ?? { key, subject, finding, source, pods: 0 };
      problems.set(key, problem);
      if (source.kind === "Pod") problem.pods++;
      else ofWorkloads.set(key, finding);
      if (tellsMore({ finding, source }, problem)) Object.assign(problem, { finding, source });
    }
    for (const problem of problems.values()) {
      if (problem.pods > 0) problem.consequence = ofWorkloads.get(problem.key);
    }
    return [...problems.values()].sort((a, b) => urgency(b) - urgency(a) || (a.key < b.key ? -1 : 1));
  }
}

/** @param {Problem} problem */
const urgency = ({ subject, finding }) =>
  (finding.tone === "bad" ? 4 : 0) + (subject.kind === "Node" ? 2 : 0) + (finding.container ? 1 : 0);

/** @typedef {Pick<Problem, "finding" | "source">} Evidence */

/** A pod before its workload, severe before mild, and else by name to stay the same. @param {Evidence} a @param {Evidence} b */
function tellsMore(a, b) {
  if (a.source.kind !== b.source.kind) return a.source.kind === "Pod";
  if (a.finding.tone !== b.finding.tone) return a.finding.tone === "bad";
  return a.source.metadata.name < b.source.metadata.name;
}

/**
 * The keys of jobs that are complete, or whose CronJob has run again and ended since.
 * @param {Iterable<KubeObject>} jobs
 */
function settledJobs(jobs) {
  const settled = new Set();
  const ended = new Set();
  /** @param {KubeObject} job */
  const created = (job) => job.metadata.creationTimestamp ?? "";
  for (const job of [...jobs].sort((a, b) => (created(a) < created(b) ? 1 : -1))) {
    const cronJob = job.metadata.ownerReferences?.find((it) => it.kind === "CronJob")?.uid;
    if (job.status?.completionTime || ended.has(cronJob)) settled.add(keyOf(subjectOf(job)));
    if (cronJob && !job.status?.active && job.status?.conditions?.length) ended.add(cronJob);
  }
  return settled;
}
