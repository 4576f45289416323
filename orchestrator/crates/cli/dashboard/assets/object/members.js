/** @file On a federation's hub: the members that have an object, and where to go for what only they can do. */

import { status } from "../components/badge.js";
import { button } from "../components/button.js";
import { openDialog } from "../components/dialog.js";
import { emptyState } from "../components/states.js";
import { WORKS, builtIn, isHub } from "../core/discovery.js";
import { fill, h, loadStyles, patch } from "../core/dom.js";
import { LiveList } from "../core/live.js";
import { currentQuery, objectHref } from "../core/router.js";
import { memberOf, placements, trimWork } from "../federation/model.js";
import { listContexts, switchCluster } from "../frame/clusters.js";
import { card, muted, table } from "./parts.js";

/** @import { Resource } from "../core/paths.js" */
/** @import { View } from "../core/router.js" */
/** @import { Subject } from "./subject.js" */

/** @typedef {{resource: Resource, namespace?: string, name: string}} Template */

await loadStyles(import.meta.resolve("./object.css"));

const MAX_NAMED = 12;
/** Why a hub does not have it. */
const LACKS = {
  Nodes: "A hub has no nodes",
  Logs: "A hub runs no pods, and has no logs",
  Terminal: "A hub runs no pods, and has no terminal",
  Graphs: "A hub runs no pods, and has no graphs",
  "Forward a port": "A hub runs no pods, and forwards no ports",
  Undo: "A hub keeps no revisions",
};
const UNDO =
  "Apply the earlier file here, or rewind the namespace with the slider. The hub would overwrite an undo in a member. ";

/** The hub's members, and with a template its copies in them. */
class Members {
  #profiles;
  #works;
  #template;

  /** @param {Pick<View, "at" | "signal">} view @param {Template | undefined} template @param {() => void} onChange */
  constructor({ at, signal }, template, onChange) {
    const resource = builtIn("clusterprofiles.multicluster.x-k8s.io");
    this.#template = template;
    this.#profiles = new LiveList({ resource, namespace: "federation-system", at, signal }, onChange);
    this.#works =
      template && new LiveList({ resource: builtIn(WORKS), at, signal, trim: trimWork }, onChange);
  }

  get all() {
    return [...this.#profiles.items.values()].map(memberOf);
  }

  get copies() {
    const { resource, namespace, name } = this.#template ?? {};
    const own = [...(this.#works?.items.values() ?? [])].filter(
      ({ template: it }) =>
        it.resource === resource?.id && it.name === name && (it.namespace || "") === (namespace || ""),
    );
    return placements(own, this.all)[0]?.copies ?? [];
  }
}

/** Returns the function that draws the card of an object's copies. @param {Subject} subject @param {() => void} onChange */
export function followMembers({ view }, onChange) {
  if (!isHub()) return () => null;
  const members = new Members(view, view, onChange);
  return () => {
    const rows = members.copies.map(({ work, member, text, tone, message }) => [
      h("a", { href: objectHref(builtIn(WORKS), work) }, member),
      status(text.slice(member.length).trim() || "Ready", tone),
      muted(message),
    ]);
    return rows.length > 0 && card("Members", table(["Member", "State", "Message"], rows));
  };
}

/**
 * Says at once that a hub lacks something, and then names the members: those that have the object, or
 * else all. One that is also a context of the kubeconfig gets a button.
 * @param {keyof typeof LACKS} what
 * @param {Pick<View, "at" | "signal">} view
 * @param {Template} [template]
 */
export function hubState(what, view, template) {
  const element = h("div");
  const members = new Members(view, template, draw);
  /** @type {string[]} */
  let contexts = [];
  function draw() {
    const having = members.copies.map(({ member }) => member);
    const names = having.length > 0 ? having : members.all.map(({ name }) => name).sort();
    const shown = names.slice(0, MAX_NAMED);
    const list =
      shown.join(", ") + (names.length > shown.length ? ` and ${names.length - shown.length} more` : "");
    const lead =
      what === "Undo" ? `${UNDO}The revisions are in the members` : "Open the dashboard of a member";
    const buttons = shown
      .filter((name) => contexts.includes(name))
      .map((name) =>
        button(`Go to ${name}`, () => switchCluster(name, location.pathname, currentQuery().get("tab"))),
      );
    const action = buttons.length > 0 && h("div", "toolbar", buttons);
    patch(element, emptyState(LACKS[what], `${lead}${list && `: ${list}`}.`, { icon: "node", action }));
  }
  void listContexts().then((names) => ((contexts = names), draw()));
  draw();
  return element;
}

/** @param {"Nodes" | "Logs"} title @returns {(view: View) => void} */
export const hubPage = (title) => (view) =>
  fill(
    view.root,
    h("div", "page-header", h("h1", null, title)),
    h("div", "page-body", h("div", "card", hubState(title, view))),
  );

/** The action that stands in for one that a hub lacks. @param {"Undo" | "Forward a port"} title */
export const explainHub =
  (title) =>
  (/** @type {import("./target.js").Target} */ { resource, object }) => {
    const closed = new AbortController();
    const body = hubState(title, { at: null, signal: closed.signal }, { resource, ...object.metadata });
    openDialog({ title, body }).addEventListener("close", () => closed.abort());
  };
