/** @file Draws the cards of the overview. */

import { badge } from "../components/badge.js";
import { gauge } from "../components/gauge.js";
import { emptyState } from "../components/states.js";
import { withFlags } from "../core/advice.js";
import { builtIn, resourceOf } from "../core/discovery.js";
import { h } from "../core/dom.js";
import { count, counted, duration } from "../core/format.js";
import { icon } from "../core/icons.js";
import { hasEnded } from "../core/pods.js";
import { href, objectHref, tableHref } from "../core/router.js";
import { conditionOf, toneOf } from "../core/status.js";
import { amountsOf, sum } from "../core/usage.js";
import { lastSeen } from "./diagnose.js";
import { keyOf } from "./problems.js";

/** @import { Child } from "../core/dom.js" */
/** @import { KubeObject, Query } from "../core/paths.js" */
/** @import { Tone } from "../core/status.js" */
/** @import { Amounts } from "../core/usage.js" */
/** @import { Problem, Subject } from "./problems.js" */

const MAX_WORKLOADS = 12;
const MAX_WARNINGS = 6;

/** @param {string} title @param {Child} extra in the header @param {Child[]} body */
export const card = (title, extra, ...body) =>
  h(
    "section",
    { class: "card", "aria-label": title, "data-key": title },
    h("div", "card-header", h("h2", null, title), extra),
    ...body,
  );

/** A link to an object's page; plain text if its kind is not served. @param {Subject} subject @param {Child} label @param {Query} [query] */
function link(subject, label, query) {
  const resource = resourceOf(subject);
  return h(
    resource ? "a" : "span",
    { class: "subject", href: resource && objectHref(resource, subject, query) },
    label,
  );
}

/** @param {Problem} problem @param {string} excerpt of the log */
export function problemRow({ key, subject, finding, consequence, source, pods, report }, excerpt) {
  const { tone, reason, why, message, hint, container, previous } = finding;
  const affected = subject.kind !== "Pod" && pods > 0 && counted(pods, "pod");
  const where = [subject.kind, subject.namespace, affected].filter(Boolean).join(" · ");
  const page = resourceOf({ kind: source.kind }) ?? builtIn("pods");
  /** @param {string} label @param {"logs" | "events"} tab @param {Query} [query] */
  const action = (label, tab, query) => {
    const address = objectHref(page, source.metadata, { tab, ...query });
    return h(
      "a",
      { class: "button ghost small", href: address, "aria-label": `${label} of ${subject.name}` },
      icon(tab),
      label,
    );
  };
  return h(
    "li",
    { class: `problem tone-${tone}`, "data-key": key },
    icon(tone === "bad" ? "error" : "warning"),
    h(
      "div",
      "problem-title",
      h("h3", null, link(subject, subject.name)),
      badge(reason, tone),
      h("span", "muted", where),
    ),
    h(
      "div",
      "problem-actions",
      container && action("Logs", "logs", { container, previous }),
      action("Events", "events"),
    ),
    h(
      "div",
      "problem-text",
      h("p", null, [why, consequence?.why].filter(Boolean).join(" "), hint && h("span", "muted", ` ${hint}`)),
      message && h("p", "problem-message", withFlags(message)),
      excerpt && h("pre", "code", excerpt),
      report &&
        h(
          "details",
          { "data-key": "report" },
          h("summary", "muted", "Causes and remedies"),
          h("pre", "code", report),
        ),
    ),
  );
}

/**
 * @param {KubeObject[]} workloads
 * @param {Problem[]} problems
 * @param {import("../core/router.js").View} view
 */
export function workloadsCard(workloads, problems, { namespace, at }) {
  const tones = new Map(problems.map((it) => [it.key, it.finding.tone]));
  const rows = workloads.map((it) => workloadState(it, tones));
  /** @type {Tone[]} */
  const order = ["bad", "warn", "info", "ok", "neutral"];
  rows.sort(
    (a, b) => order.indexOf(a.tone) - order.indexOf(b.tone) || (a.subject.name < b.subject.name ? -1 : 1),
  );
  const all = h("a", { href: tableHref(builtIn("deployments.apps")) }, "Deployments");
  if (rows.length === 0) {
    const action = !at && h("a", { class: "button", href: href("/create") }, icon("plus"), "Create one");
    const hint = "Deployments, StatefulSets and DaemonSets appear here.";
    return card("Workloads", null, emptyState("No workloads yet", hint, { icon: "workload", action }));
  }
  const items = rows
    .slice(0, MAX_WORKLOADS)
    .map(({ subject, tone, ready, wanted }) =>
      h(
        "li",
        { class: `tone-${tone}`, "data-key": keyOf(subject) },
        h("span", "dot"),
        h("span", "truncate", link(subject, subject.name)),
        h("span", "numeric", `${count(ready)}/${count(wanted)}`, h("span", "visually-hidden", " ready")),
        h(
          "span",
          "muted truncate",
          [subject.kind, !namespace && subject.namespace].filter(Boolean).join(" · "),
        ),
      ),
    );
  const rest =
    rows.length > MAX_WORKLOADS &&
    h("div", "card-footer muted", `and ${count(rows.length - MAX_WORKLOADS)} more`);
  return card(
    "Workloads",
    [h("span", "page-count", count(rows.length)), all],
    h("ul", "workloads", items),
    rest,
  );
}

/** @param {KubeObject} workload @param {Map<string, Tone>} tones of those that have a problem */
function workloadState({ apiVersion, kind, metadata: { namespace, name }, spec, status = {} }, tones) {
  const subject = { apiVersion, kind, namespace, name };
  const wanted = status.desiredNumberScheduled ?? spec.replicas ?? 0;
  const ready = status.numberReady ?? status.readyReplicas ?? 0;
  /** @type {Tone} */
  const tone = tones.get(keyOf(subject)) ?? (wanted === 0 ? "neutral" : ready >= wanted ? "ok" : "info");
  return { subject, tone, ready, wanted };
}

/** @param {Iterable<KubeObject>} pods */
export function podsCard(pods) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  let total = 0;
  for (const { summary } of pods) {
    counts.set(summary.status, (counts.get(summary.status) ?? 0) + 1);
    total++;
  }
  const order = ["ok", "info", "warn", "bad", "neutral"];
  const parts = [...counts]
    .map(([status, number]) => ({ status, number, tone: toneOf(status) }))
    .sort((a, b) => order.indexOf(a.tone) - order.indexOf(b.tone) || a.status.localeCompare(b.status));
  const bar = parts.map(({ number, tone }) =>
    h("span", { class: `tone-${tone}`, style: { "flex-grow": number } }),
  );
  const legend = parts.map(({ status, number, tone }) => {
    const props = { href: tableHref(builtIn("pods"), { status }), "data-key": status };
    return h("a", props, h("span", `dot tone-${tone}`), h("span", "truncate spacer", status), count(number));
  });
  const all = h("a", { href: tableHref(builtIn("pods")) }, "All pods");
  const body =
    total > 0 ? [h("div", "shares", bar), h("div", "legend", legend)] : h("p", "muted", "There are no pods.");
  return card("Pods", [h("span", "page-count", count(total)), all], h("div", "card-body", body));
}

/**
 * @param {KubeObject[] | null} nodes null if the user may not see them
 * @param {Iterable<KubeObject>} pods
 * @param {Map<string, Amounts> | null} usage
 * @param {string} namespace whose share this shows
 */
export function capacityCard(nodes, pods, usage, namespace) {
  const capacity = sum((nodes ?? []).map((node) => amountsOf(node.status?.allocatable)));
  const placed = [...pods].filter((pod) => pod.spec.nodeName && !hasEnded(pod));
  const requested = sum(placed.map((pod) => pod.summary.requests));
  const used = usage?.size ? sum(usage.values()) : null;
  const gauges = /** @type {const} */ (["cpu", "memory"]).map((field) =>
    gauge(field, { capacity: capacity[field], used: used?.[field], requested: requested[field] }),
  );
  const ready = nodes?.filter((node) => conditionOf(node, "Ready")?.status === "True").length ?? 0;
  const state =
    nodes && h("a", { href: href("/nodes") }, `${count(ready)} of ${counted(nodes.length, "node")} ready`);
  return card(namespace ? "Usage" : "Capacity", state, h("div", "card-body stack", gauges));
}

/** @param {Iterable<KubeObject>} events @param {number} now */
export function warningsCard(events, now) {
  /** The newest of each object, newest first. @type {KubeObject[]} */
  let newest = [];
  for (const event of events) {
    if (newest.length === MAX_WARNINGS && event.seen <= newest[MAX_WARNINGS - 1].seen) continue;
    const same = newest.find((it) => keyOf(it.involvedObject) === keyOf(event.involvedObject));
    if (same && same.seen >= event.seen) continue;
    newest = [...newest.filter((it) => it !== same), event]
      .sort((a, b) => b.seen - a.seen)
      .slice(0, MAX_WARNINGS);
  }
  const items = newest.map(({ metadata, involvedObject, reason, message, seen }) =>
    h(
      "li",
      { "data-key": metadata.uid },
      h(
        "div",
        "row",
        h("strong", null, reason),
        h("span", "truncate spacer", link(involvedObject, involvedObject.name, { tab: "events" })),
        h("span", "muted numeric", duration(now - seen)),
      ),
      h("p", { class: "muted", title: withFlags(message) }, withFlags(message)),
    ),
  );
  const all = h("a", { href: tableHref(builtIn("events"), { status: "Warning" }) }, "All warnings");
  return card(
    "Recent warnings",
    all,
    items.length > 0 ? h("ul", "warnings", items) : h("p", "card-body muted", "There are none."),
  );
}

/** An event with the time `seen`, parsed once. @param {KubeObject} event @returns {KubeObject} */
export const trimEvent = (event) => ({
  ...event,
  metadata: { ...event.metadata, managedFields: undefined },
  seen: lastSeen(event),
});
