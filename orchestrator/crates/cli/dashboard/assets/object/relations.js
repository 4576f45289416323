/** @file An object's owners, what it owns, and the pods that it selects or runs, as one live tree. */

import { status } from "../components/badge.js";
import { button } from "../components/button.js";
import { api, codeOf } from "../core/api.js";
import { findResource, resourceOf } from "../core/discovery.js";
import { h } from "../core/dom.js";
import { age, count, counted } from "../core/format.js";
import { LiveList } from "../core/live.js";
import { apiPath, pathAt } from "../core/paths.js";
import { trimPod } from "../core/pods.js";
import { REVISION, podSelectorOf, statusesOf } from "./kinds.js";
import { card, link, muted, table } from "./parts.js";
import { stateOf } from "./state.js";

/** @import { KubeObject, Resource } from "../core/paths.js" */
/** @import { State } from "./state.js" */
/** @import { Known } from "./subject.js" */

/** @typedef {{resource: Resource, object: KubeObject, state?: State}} Member */

/** The kinds below an object of a built-in kind. @type {Record<string, string[]>} */
const BELOW = {
  "deployments.apps": ["replicasets.apps", "pods"],
  "statefulsets.apps": ["pods"],
  "daemonsets.apps": ["pods"],
  "replicasets.apps": ["pods"],
  replicationcontrollers: ["pods"],
  "jobs.batch": ["pods"],
  "cronjobs.batch": ["jobs.batch", "pods"],
  services: ["pods"],
  "poddisruptionbudgets.policy": ["pods"],
  "networkpolicies.networking.k8s.io": ["pods"],
  nodes: ["pods"],
  namespaces: [
    "deployments.apps",
    "statefulsets.apps",
    "daemonsets.apps",
    "cronjobs.batch",
    "services",
    "ingresses.networking.k8s.io",
    "persistentvolumeclaims",
  ],
};
/** What an operator is likely to make for a custom object. */
const BELOW_CUSTOM = [
  "deployments.apps",
  "statefulsets.apps",
  "daemonsets.apps",
  "replicasets.apps",
  "jobs.batch",
  "pods",
  "services",
  "persistentvolumeclaims",
  "configmaps",
  "secrets",
];
/** The kinds that have members without owning them. */
const GROUPING = [
  "namespaces",
  "services",
  "poddisruptionbudgets.policy",
  "networkpolicies.networking.k8s.io",
  "nodes",
];

const MAX_DEPTH = 5;
const FEW_CHILDREN = 10;
const MANY_CHILDREN = 250;
const URGENCY = ["bad", "warn", "info", "ok", "neutral"];

export class Relations {
  /** The topmost first. @type {Member[]} */
  #owners = [];
  /** @type {[Resource, LiveList][]} */
  #lists = [];
  #limit = FEW_CHILDREN;
  /** The pods of the last `card()`, the most urgent first. @type {KubeObject[]} */
  pods = [];
  #subject;
  #onChange;

  /** @param {Known} subject @param {() => void} onChange */
  constructor(subject, onChange) {
    this.#subject = subject;
    this.#onChange = onChange;
    const { resource, namespace, name, at, signal } = subject.view;
    const labelSelector = podSelectorOf(resource, subject.object);
    const isCustom = namespace && resource.group.includes(".") && !resource.group.endsWith(".k8s.io");
    const selectsNothing = resource.id === "services" && !labelSelector;
    const fieldSelector = resource.id === "nodes" ? `spec.nodeName=${name}` : "";
    for (const id of selectsNothing ? [] : (BELOW[resource.id] ?? (isCustom ? BELOW_CUSTOM : []))) {
      const kind = findResource(id);
      // A table has the metadata without the data.
      const reduced = {
        table: id === "configmaps" || id === "secrets",
        trim: id === "pods" ? trimPod : undefined,
      };
      const scope = {
        namespace: resource.id === "namespaces" ? name : namespace,
        labelSelector,
        fieldSelector,
        at,
        signal,
      };
      if (kind) this.#lists.push([kind, new LiveList({ resource: kind, ...scope, ...reduced }, onChange)]);
    }
    this.loaded = Promise.all([this.readOwners(), ...this.#lists.map(([, list]) => list.loaded)]);
  }

  /** Reads the chain of controllers above the object anew. */
  async readOwners() {
    const { namespace, at, signal } = this.#subject.view;
    /** @type {Member[]} */
    const owners = [];
    for (let object = this.#subject.object; owners.length < MAX_DEPTH;) {
      const references = object.metadata.ownerReferences ?? [];
      const reference = references.find((it) => it.controller) ?? references[0];
      const resource = reference && resourceOf(reference);
      if (!resource) break;
      try {
        object = await api(pathAt(apiPath(resource, namespace, reference.name), at), { signal });
        owners.unshift({ resource, object, state: stateOf(resource, object) });
      } catch (error) {
        object = { metadata: { name: reference.name, uid: reference.uid, namespace } };
        owners.unshift({
          resource,
          object,
          state: codeOf(error) === 404 ? ["Deleted", "neutral"] : undefined,
        });
      }
    }
    this.#owners = owners;
    if (!signal.aborted) this.#onChange();
  }

  /** The members below the object by their owner's UID, the most urgent first and then the newest. */
  #children() {
    const { object: own, view } = this.#subject;
    const members = this.#lists.flatMap(([resource, { items }]) =>
      [...items.values()].map((object) => ({ resource, object, state: stateOf(resource, object) })),
    );
    const urgency = (/** @type {Member} */ { state }) => URGENCY.indexOf(state?.[1] ?? "ok");
    const created = (/** @type {Member} */ { object }) => object.metadata.creationTimestamp ?? "";
    members.sort(
      (a, b) => urgency(a) - urgency(b) || +(created(a) < created(b)) - +(created(a) > created(b)),
    );
    /** @type {Map<string, Member[]>} */
    const children = new Map();
    for (const member of members) {
      const owners = GROUPING.includes(view.resource.id)
        ? [own.metadata]
        : member.object.metadata.ownerReferences;
      for (const { uid } of owners ?? []) if (!children.get(uid)?.push(member)) children.set(uid, [member]);
    }
    return children;
  }

  /** The tree's rows in order, and how many its limit leaves out. */
  #walk() {
    const { object, view, isMissing } = this.#subject;
    const children = this.#children();
    /** @type {(Member & {depth: number})[]} */
    const rows = this.#owners.map((owner, depth) => ({ ...owner, depth }));
    let omitted = 0;
    /** @param {Member} member @param {number} depth */
    const visit = (member, depth) => {
      const below = children.get(member.object.metadata.uid) ?? [];
      // So that owners in a cycle are visited once.
      children.delete(member.object.metadata.uid);
      rows.push({ ...member, depth });
      omitted += Math.max(0, below.length - this.#limit);
      for (const child of below.slice(0, this.#limit)) visit(child, depth + 1);
    };
    visit(
      {
        resource: view.resource,
        object,
        state: isMissing ? ["Deleted", "neutral"] : stateOf(view.resource, object),
      },
      rows.length,
    );
    return { rows, omitted };
  }

  card() {
    const { object, view } = this.#subject;
    const { rows, omitted } = this.#walk();
    this.pods = rows.filter(({ resource }) => resource.id === "pods").map(({ object }) => object);
    const isGrouping = GROUPING.includes(view.resource.id) && this.#lists[0]?.[1].state === "ready";
    if (!isGrouping && rows.length === 1) return null;
    const title = !isGrouping
      ? "Owners and children"
      : view.resource.id === "namespaces"
        ? "Contents"
        : "Pods";
    const shown = isGrouping
      ? rows.slice(this.#owners.length + 1).map((row) => ({ ...row, depth: 0 }))
      : rows;
    const cells = shown.map((row, index) => {
      const { namespace, name, creationTimestamp } = row.object.metadata;
      const prefix = title !== "Pods" && row.resource.kind;
      const label = row.object === object ? h("strong", null, name) : link(row.resource.id, namespace, name);
      const notes = notesOf(row, view.resource.id !== "nodes");
      return [
        h("span", "tree-name", guides(shown, index), muted(prefix), label),
        view.resource.id === "nodes" && namespace,
        row.state && status(...row.state),
        muted(notes),
        age(creationTimestamp, view.at),
      ];
    });
    const showMore = () => ((this.#limit = MANY_CHILDREN), this.#onChange());
    const more =
      this.#limit === FEW_CHILDREN
        ? button(`Show ${count(omitted)} more`, showMore, { kind: "ghost", small: true })
        : muted(`${count(omitted)} more are not shown`);
    const none = h(
      "p",
      "card-body muted",
      view.namespace ? "No pod has the labels of the selector." : "Nothing runs here.",
    );
    return card(
      title,
      cells.length > 0
        ? h("div", "tree", table(["Name", "Namespace", "Status", "Notes", "Age"], cells))
        : none,
      omitted > 0 && more,
    );
  }
}

/** @param {Member} member @param {boolean} withNode */
function notesOf({ resource, object }, withNode) {
  const restarts =
    resource.id === "pods" ? statusesOf(object).reduce((sum, it) => sum + it.restartCount, 0) : 0;
  const revision = resource.id === "replicasets.apps" && object.metadata.annotations?.[REVISION];
  const notes = [
    revision && `revision ${revision}`,
    withNode && object.spec?.nodeName,
    restarts > 0 && counted(restarts, "restart"),
  ];
  return notes.filter(Boolean).join(" · ");
}

/** The lines that join a row to its parent and pass on to later rows. @param {{depth: number}[]} rows @param {number} index */
function guides(rows, index) {
  return Array.from({ length: rows[index].depth }, (_, level) => {
    const continues = rows.find((row, later) => later > index && row.depth <= level + 1)?.depth === level + 1;
    return h(
      "span",
      ["tree-guide", continues && "through", level + 1 === rows[index].depth && "branch"]
        .filter(Boolean)
        .join(" "),
    );
  });
}
