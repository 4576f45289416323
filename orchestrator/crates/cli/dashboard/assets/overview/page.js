/** @file The overview: first what is wrong and why, then workloads, capacity and warnings. */

import { button } from "../components/button.js";
import { errorState, loadingState, notice } from "../components/states.js";
import { messageOf } from "../core/api.js";
import { builtIn } from "../core/discovery.js";
import { fill, h, patch } from "../core/dom.js";
import { count, counted, pluralKind } from "../core/format.js";
import { icon } from "../core/icons.js";
import { LiveList, essentials } from "../core/live.js";
import { trimPod } from "../core/pods.js";
import { setQuery } from "../core/router.js";
import { every, oncePerFrame } from "../core/timers.js";
import { MAX_MEASURED_PODS, pollUsage } from "../core/usage.js";
import { capacityCard, card, podsCard, problemRow, trimEvent, warningsCard, workloadsCard } from "./cards.js";
import { Excerpts } from "./excerpts.js";
import { PodFindings } from "./pod-findings.js";
import { Problems } from "./problems.js";
import { Surveys } from "./surveys.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { View } from "../core/router.js" */
/** @import { Amounts } from "../core/usage.js" */
/** @import { Problem } from "./problems.js" */
/** @import { Survey } from "./surveys.js" */

const WORKLOADS = ["deployments.apps", "statefulsets.apps", "daemonsets.apps"];
const WATCHED = ["pods", "nodes", ...WORKLOADS, "jobs.batch"];
const PROBLEMS_AT_ONCE = 8;
const MAX_PROBLEMS = 200;
const MAX_GAPS = 8;
const REVIEW_MS = 5000;

/** @param {View} view */
export async function overviewPage(view) {
  await new Overview(view).loaded;
}

/** @param {KubeObject} object @returns {KubeObject} */
function trim(object) {
  if (object.kind === "Pod") return trimPod(object);
  const [spec, status] = [
    { ...object.spec, template: undefined },
    { ...object.status, images: undefined },
  ];
  return { ...object, metadata: essentials(object.metadata), spec, status };
}

/** @param {string[]} gaps */
function listed(gaps) {
  const rest = gaps.length > MAX_GAPS ? `; and ${count(gaps.length - MAX_GAPS)} more` : "";
  return gaps.slice(0, MAX_GAPS).join("; ") + rest;
}

class Overview {
  #main = h("div", "stack");
  #side = h("div", "stack");
  /** By the ID of their resource. @type {Record<string, LiveList>} */
  #lists = {};
  /** @type {Map<string, Amounts> | null} */
  #usage = null;
  #isMeasured = false;
  /** All objects have been listed and examined once. */
  #isExamined = false;
  #podFindings;
  #problems;
  #surveys;
  #view;
  #shown;
  #events;
  #excerpts;
  #redraw;

  /** @param {View} view */
  constructor(view) {
    this.#view = view;
    this.#shown = Math.min(Number(view.query.get("problems")) || PROBLEMS_AT_ONCE, MAX_PROBLEMS);
    this.#redraw = oncePerFrame(view.signal, () => this.#draw());
    this.#podFindings = new PodFindings(view.signal, () => this.#now(), this.#redraw);
    this.#problems = new Problems(this.#podFindings);
    this.#excerpts = new Excerpts(view, this.#redraw);
    for (const id of view.namespace ? WATCHED : [...WATCHED, "namespaces"]) {
      this.#lists[id] = new LiveList({ ...view, resource: builtIn(id), trim }, (changed) => {
        for (const uid of changed) this.#problems.setObject(uid, this.#lists[id].items.get(uid), this.#now());
        this.#redraw();
      });
    }
    this.#surveys = new Surveys(view, () => this.#namespaces(), this.#redraw);
    const warnings = { ...view, resource: builtIn("events"), fieldSelector: "type=Warning", trim: trimEvent };
    this.#events = new LiveList(warnings, (changed) => {
      for (const uid of changed) this.#problems.setEvent(uid, this.#events.items.get(uid), this.#now());
      this.#redraw();
    });
    const title = h("div", "page-title", h("h1", null, "Overview"), h("span", "muted", view.namespace));
    fill(
      view.root,
      h("div", "page-header", title),
      h("div", "page-body", h("div", "overview", this.#main, this.#side)),
    );
    void every(REVIEW_MS, view.signal, () => {
      this.#problems.review();
      this.#redraw();
    });
    this.loaded = Promise.all(Object.values(this.#lists).map((list) => list.loaded)).then(() => this.#draw());
    void this.loaded.then(() => this.#surveys.start());
  }

  /** A user who may not list namespaces gets those that have pods. */
  #namespaces() {
    const { pods, namespaces } = this.#lists;
    if (pods.state === "failed") return [];
    if (this.#view.namespace) return [this.#view.namespace];
    const names = [...namespaces.items.values()].map(({ metadata }) => metadata.name);
    const withPods = [...pods.items.values()].flatMap(({ metadata }) => metadata.namespace ?? []);
    return [...new Set([...withPods, ...names])];
  }

  #now() {
    return this.#view.at ? Date.parse(this.#view.at) : Date.now();
  }

  #draw() {
    const { pods, nodes } = this.#lists;
    const { namespace } = this.#view;
    if (pods.state === "failed") {
      patch(this.#main, h("div", "card", errorState(pods.error)));
      return patch(this.#side);
    }
    this.#measure();
    const survey = this.#surveys.total();
    const jobs = this.#lists["jobs.batch"].items.values();
    const problems = this.#problems.list(jobs, survey.problems, namespace);
    const workloads = WORKLOADS.flatMap((id) => [...this.#lists[id].items.values()]);
    const hasWorkloads = workloads.length > 0 || WORKLOADS.every((id) => this.#lists[id].state === "ready");
    const hasPods = pods.state === "ready" || pods.items.size > 0;
    const visibleNodes = nodes.state === "failed" ? null : [...nodes.items.values()];
    const { error } = this.#podFindings;
    patch(
      this.#main,
      this.#problemsCard(problems, survey),
      this.#gaps(),
      !!error && notice("neutral", `Some pods are not checked: ${messageOf(error)}`),
      survey.gaps.length > 0 && notice("neutral", `Not examined: ${listed(survey.gaps)}.`),
      hasWorkloads && workloadsCard(workloads, problems, this.#view),
    );
    patch(
      this.#side,
      hasPods && [
        capacityCard(visibleNodes, pods.items.values(), this.#usage, namespace),
        podsCard(pods.items.values()),
      ],
      hasPods && this.#events.state === "ready" && warningsCard(this.#events.items.values(), this.#now()),
    );
  }

  /** The usage of a namespace is that of its pods. */
  #measure() {
    const { state, items } = this.#lists.pods;
    const isOfPods = this.#view.namespace !== "";
    if (this.#isMeasured || (isOfPods && (state !== "ready" || items.size > MAX_MEASURED_PODS))) return;
    this.#isMeasured = true;
    pollUsage(isOfPods ? "pods" : "nodes", this.#view, (usage) => {
      this.#usage = usage;
      this.#redraw();
    });
  }

  /** @param {Problem[]} problems @param {Survey} survey */
  #problemsCard(problems, survey) {
    const shown = problems.slice(0, this.#shown);
    this.#excerpts.keep(shown);
    const isLoading = Object.values(this.#lists).some((list) => list.state === "loading");
    this.#isExamined = !isLoading && (this.#isExamined || !this.#podFindings.isBehind);
    if (problems.length === 0) {
      if (this.#podFindings.error) return null;
      return this.#isExamined && this.#surveys.isExamined
        ? this.#allIsWell(survey)
        : h("div", "card", loadingState());
    }
    const showMore = () => {
      this.#shown = Math.min(this.#shown + 3 * PROBLEMS_AT_ONCE, MAX_PROBLEMS);
      setQuery({ problems: this.#shown });
      this.#draw();
    };
    const hidden = problems.length - shown.length;
    const more =
      this.#shown < MAX_PROBLEMS
        ? button(`Show ${count(Math.min(hidden, 3 * PROBLEMS_AT_ONCE))} more`, showMore, {
            kind: "ghost",
            small: true,
          })
        : `Choose a namespace to see the other ${count(hidden)}.`;
    return card(
      "Needs attention",
      h("span", `badge tone-${problems[0].finding.tone}`, count(problems.length)),
      h(
        "ul",
        "problems",
        shown.map((it) => problemRow(it, this.#excerpts.get(it))),
      ),
      hidden > 0 && h("div", "card-footer muted", more),
    );
  }

  /** @param {Survey} survey */
  #allIsWell({ isIncomplete, unchecked }) {
    if (isIncomplete) return notice("neutral", "No problem was found, but not everything was examined.");

    const { pods, nodes } = this.#lists;
    const checked = [
      counted(pods.items.size, "pod"),
      nodes.state === "ready" && counted(nodes.items.size, "node"),
    ];
    const text = h(
      "p",
      "muted",
      `Checked ${checked.filter(Boolean).join(" and ")}, with roll-outs, jobs, volume claims, Services, routes and autoscalers.`,
    );
    const limits = unchecked.length > 0 && h("p", "muted", `Not checked: ${listed(unchecked)}.`);
    const mark = h("span", "state-icon", icon("ok"));
    return h(
      "section",
      "card all-well tone-ok",
      mark,
      h("div", null, h("h2", null, "Nothing needs attention"), text, limits),
    );
  }

  /** Names the kinds that could not be checked. Nodes are not the business of a namespace's user. */
  #gaps() {
    const lists = this.#lists;
    const failed = Object.keys(lists).filter(
      (id) => lists[id].state === "failed" && (id !== "nodes" || !this.#view.namespace),
    );
    const kinds = failed.map((id) => pluralKind(builtIn(id))).join(", ");
    return kinds && notice("neutral", `Not checked, as they cannot be listed: ${kinds}.`);
  }
}
