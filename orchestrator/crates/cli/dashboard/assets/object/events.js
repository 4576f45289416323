/** @file The events of an object, newest first. */

import { status } from "../components/badge.js";
import { emptyState, errorState, loadingState } from "../components/states.js";
import { withFlags } from "../core/advice.js";
import { builtIn } from "../core/discovery.js";
import { h, patch } from "../core/dom.js";
import { count } from "../core/format.js";
import { LiveList } from "../core/live.js";
import { hrefWith } from "../core/router.js";
import { every } from "../core/timers.js";
import { lastSeen } from "../overview/diagnose.js";
import { ago, card, muted, table } from "./parts.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Subject } from "./subject.js" */

const RECENT = 5;
const MAX_SHOWN = 500;

export class Events {
  #subject;
  #list;

  /** @param {Subject} subject @param {() => void} onChange */
  constructor(subject, onChange) {
    const { resource, namespace, name, at, signal } = subject.view;
    const fieldSelector = `involvedObject.kind=${resource.kind},involvedObject.name=${name.replace(/[\\,=]/g, "\\$&")}`;
    this.#subject = subject;
    this.#list = new LiveList(
      { resource: builtIn("events"), namespace, fieldSelector, at, signal },
      onChange,
    );
    this.loaded = this.#list.loaded;
  }

  /** Without those of an earlier object of the same name. A kubelet gives its node's name as the UID. */
  all() {
    const { object, view } = this.#subject;
    const isOwn = (/** @type {KubeObject} */ { involvedObject: { uid } }) =>
      !uid || !object || uid === object.metadata.uid || uid === view.name;
    const order = (/** @type {KubeObject} */ event) => Number(event.metadata.resourceVersion);
    return [...this.#list.items.values()]
      .filter(isOwn)
      .sort((a, b) => lastSeen(b) - lastSeen(a) || order(b) - order(a));
  }

  recentCard() {
    const events = this.all();
    const more =
      events.length > RECENT && h("a", { href: hrefWith({ tab: "events" }) }, `All ${count(events.length)}`);
    return events.length > 0 && card("Recent events", this.#table(events.slice(0, RECENT), false), more);
  }

  fullCard() {
    const [events, { state, error }] = [this.all(), this.#list];
    if (events.length > 0) return this.#table(events.slice(0, MAX_SHOWN), true);
    if (state !== "ready") return error ? errorState(error) : loadingState();
    return emptyState("No events", "The cluster keeps events for an hour by default.", { icon: "events" });
  }

  /** @param {KubeObject[]} events @param {boolean} withSource */
  #table(events, withSource) {
    const rows = events.map((event) => {
      const times = event.series?.count ?? event.count;
      return [
        status(event.reason ?? event.type, event.type === "Warning" ? "warn" : "neutral"),
        [withFlags(event.message), times > 1 && muted(` ×${count(times)}`)],
        withSource && muted(event.source?.component ?? event.reportingComponent),
        ago(new Date(lastSeen(event)).toJSON(), this.#subject.view.at),
      ];
    });
    return table(["Reason", "Message", "From", "Last seen"], rows);
  }
}

/** @param {HTMLElement} panel @param {Subject} subject */
export async function showEvents(panel, subject) {
  const draw = () => patch(panel, h("div", "card", events.fullCard()));
  const events = new Events(subject, draw);
  await events.loaded;
  void every(5000, subject.view.signal, draw);
}
