/** @file The card that says what is wrong with an object or one of its pods, with the container's last lines. */

import { withFlags } from "../core/advice.js";
import { apiText } from "../core/api.js";
import { builtIn } from "../core/discovery.js";
import { h } from "../core/dom.js";
import { icon } from "../core/icons.js";
import { apiPath, withQuery } from "../core/paths.js";
import { objectHref } from "../core/router.js";
import { conditionOf } from "../core/status.js";
import { every } from "../core/timers.js";
import { ansiPieces, drawPieces } from "../logs/text.js";
import { explain } from "../overview/diagnose.js";
import { PodFindings } from "../overview/pod-findings.js";
import { WORKLOADS, statusesOf } from "./kinds.js";
import { link } from "./parts.js";

/** @import { ClaimUsage } from "../core/claims.js" */
/** @import { KubeObject } from "../core/paths.js" */
/** @import { Finding } from "../overview/diagnose.js" */
/** @import { Known } from "./subject.js" */

const TAIL_LINES = 6;
const REVIEW_MS = 5000;

export class Diagnosis {
  /** The last lines that were read, and the run of a container that was last asked for. */
  #output = { of: "", run: "", text: "" };
  #subject;
  #onChange;
  #podFindings;

  /** @param {Known} subject @param {() => void} onChange */
  constructor(subject, onChange) {
    this.#subject = subject;
    this.#onChange = onChange;
    this.#podFindings = new PodFindings(subject.view.signal, () => this.#now(), onChange);
    void every(REVIEW_MS, subject.view.signal, () => this.#podFindings.review());
  }

  #now() {
    const { view, deletedAt } = this.#subject;
    return Date.parse(view.at ?? deletedAt ?? "") || Date.now();
  }

  /** Asks about these pods, and forgets all others. @param {KubeObject[]} pods @param {KubeObject[]} events */
  #follow(pods, events) {
    const uids = new Set(pods.map((pod) => pod.metadata.uid));
    for (const uid of this.#podFindings.uids()) if (!uids.has(uid)) this.#podFindings.delete(uid);
    for (const pod of pods) this.#podFindings.set(pod, events);
  }

  /**
   * @param {KubeObject[]} pods those of the object, the most urgent first
   * @param {KubeObject[]} events the object's own
   * @param {ClaimUsage} [usage] if it is a claim
   */
  draw(pods, events, usage) {
    const { object, view, isMissing } = this.#subject;
    const isWorkload = WORKLOADS.includes(view.resource.id) && !isMissing && !object.status?.completionTime;
    // A controller replaces a pod that has ended, except for a job's.
    const counts = (/** @type {KubeObject} */ pod) =>
      pod.status?.phase !== "Failed" || view.resource.id === "jobs.batch";
    const members = isWorkload ? pods.filter(counts) : [];
    if (view.resource.id === "pods") this.#follow([object], events);
    else this.#follow(members, []);
    const pod = members.find((member) => this.#podFindings.get(member.metadata.uid));
    const source = pod ?? object;
    const finding =
      this.#podFindings.get(source.metadata.uid) ??
      explain(object, events, this.#now(), usage) ??
      unready(object);
    if (!finding) return null;
    const { tone, why, message, hint, container } = finding;
    const output = container ? this.#lastLines(source, finding) : "";
    const logs = container && objectHref(builtIn("pods"), source.metadata, { tab: "logs", container });
    return h(
      "section",
      { class: `card diagnosis tone-${tone}`, "aria-label": "Problem" },
      h(
        "div",
        "toolbar",
        h("h2", null, icon(tone === "bad" ? "error" : "warning"), why),
        h("span", "spacer"),
        logs && h("a", { class: "button small", href: logs }, "Read the logs"),
      ),
      pod && h("p", null, "In the pod ", link("pods", view.namespace, pod.metadata.name), "."),
      message && !output.includes(message.trim()) && h("p", null, withFlags(message)),
      output && h("pre", { class: "code", title: "Its last lines" }, drawPieces(ansiPieces(output), null)),
      hint && h("p", "muted", hint),
    );
  }

  /** Reads them once for each run. `pods/log` knows only the present. @param {KubeObject} pod @param {Finding} finding */
  #lastLines(pod, { container, previous }) {
    const { namespace, name, uid } = pod.metadata;
    const of = `${uid} ${container}`;
    const run = `${of} ${previous} ${statusesOf(pod).find((it) => it.name === container)?.restartCount}`;
    if (this.#subject.isLive && run !== this.#output.run) {
      this.#output.run = run;
      const query = { container, previous, tailLines: TAIL_LINES, limitBytes: 2000 };
      const keep = (/** @type {string} */ text) => {
        if (run === this.#output.run) this.#output = { of, run, text: text.trimEnd() };
        this.#onChange();
      };
      apiText(withQuery(apiPath(builtIn("pods"), namespace, name, "log"), query), {
        signal: this.#subject.view.signal,
      }).then(keep, () => {});
    }
    return of === this.#output.of ? this.#output.text : "";
  }
}

/** What a custom object reports by convention. @param {KubeObject} object @returns {Finding | null} */
function unready(object) {
  const ready =
    object.kind !== "Pod" && Array.isArray(object.status?.conditions) && conditionOf(object, "Ready");
  if (!ready || ready.status !== "False") return null;
  return {
    tone: "warn",
    reason: ready.reason ?? "NotReady",
    why: `The ${object.kind} is not ready.`,
    message: ready.message ?? ready.reason,
  };
}
