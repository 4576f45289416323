/**
 * @file The cluster's problems, one for each workload however many of its pods are affected.
 *
 * Pods and nodes are examined as they change. Time alone can make or end a pod's finding, so `review` asks
 * again. All other findings are those of `surveys.js`.
 */

import { hasEnded, workloadOf } from "../core/pods.js";
import { explain } from "./diagnose.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Finding } from "./diagnose.js" */
/** @import { PodFindings } from "./pod-findings.js" */
/** @import { Explanation } from "./surveys.js" */

/** @typedef {{apiVersion: string, kind: string, namespace?: string, name: string}} Subject */

/**
 * @typedef {object} Problem
 * @property {string} key
 * @property {Subject} subject
 * @property {Finding} finding the most telling one: a pod's, if there is any
 * @property {KubeObject} source the object that has this finding
 * @property {Finding} [consequence] the workload's own finding, beside its pod's
 * @property {number} pods how many are affected; 0 if they were not counted
 * @property {string} [report] the text of `orchestrator why`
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

  review() {
    this.#pods.review();
  }

  /** @param {string} uid @param {number} now */
  #examine(uid, now) {
    const source = this.#objects.get(uid);
    const events = [...(this.#eventsAbout.get(uid)?.values() ?? [])];
    if (source?.kind === "Pod") return this.#pods.set(source, events);
    if (!source) this.#pods.delete(uid);
    const finding = source?.kind === "Node" && explain(source, events, now);
    if (finding) this.#findings.set(uid, finding);
    else this.#findings.delete(uid);
  }

  /**
   * The problems, nodes first as they may cause the others, then the severe ones.
   * @param {Iterable<KubeObject>} jobs all of them, to leave out failures that a later run has made good
   * @param {Explanation[]} explanations
   * @param {string} namespace whose pods are watched; empty for all
   * @returns {Problem[]}
   */
  list(jobs, explanations = [], namespace = "") {
    const settled = settledJobs(jobs);
    /** @type {Map<string, Problem>} */
    const problems = new Map();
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
      if (tellsMore({ finding, source }, problem)) Object.assign(problem, { finding, source });
    }

    addExplanations(problems, explanations, namespace);
    return [...problems.values()].sort((a, b) => urgency(b) - urgency(a) || (a.key < b.key ? -1 : 1));
  }
}

/**
 * Adds each explanation to the problem of its workload, or makes it a new problem.
 * @param {Map<string, Problem>} problems
 * @param {Explanation[]} explanations
 * @param {string} namespace whose pods are watched; empty for all
 */
function addExplanations(problems, explanations, namespace) {
  const seen = new Set();
  for (const explanation of [...explanations].sort((a, b) => Number(b.isFault) - Number(a.isFault))) {
    const { source, text, isPodDown } = explanation;
    const subject = subjectOf(source);
    const key = keyOf(subject);
    const finding = findingOf(explanation);
    // The watch knows better whether a pod is still down, and has been for too long.
    const isWatched = !namespace || namespace === subject.namespace;
    if (isPodDown && isWatched && !problems.has(key)) continue;
    // The pods of a workload mostly fail alike.
    if (seen.has(`${key} ${finding.why}`)) continue;
    seen.add(`${key} ${finding.why}`);

    const problem = problems.get(key) ?? { key, subject, finding, source, pods: 0 };
    problems.set(key, problem);
    if (problem.source.kind === "Pod" && source.kind !== "Pod") problem.consequence = finding;
    problem.report = problem.report ? `${problem.report}\n${text}` : text;
  }
}

/** @param {Explanation} explanation @returns {Finding} */
const findingOf = ({ findings, isFault }) => ({
  tone: isFault ? "bad" : "warn",
  reason: isFault ? "Broken" : "Uncertain",
  why: findings.map(({ cause }) => cause).join(" "),
  message: findings.flatMap(({ details }) => details).join(" "),
  hint: findings[0].remedies[0],
});

/** @param {Problem} problem */
const urgency = ({ subject, finding }) =>
  (finding.tone === "bad" ? 4 : 0) + (subject.kind === "Node" ? 2 : 0) + (finding.container ? 1 : 0);

/** @typedef {Pick<Problem, "finding" | "source">} Evidence */

/** Severe before mild, and else by name to stay the same. @param {Evidence} a @param {Evidence} b */
function tellsMore(a, b) {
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
