/** @file Turns the columns of a `Table` into what each cell says, how it sorts, and what it means. */

import { withFlags } from "../core/advice.js";
import { bytes, cores, duration, parseDuration, parseQuantity, percent } from "../core/format.js";
import { usageKey } from "../core/usage.js";
import { natural } from "./rows.js";

/** @import { ClaimUsage } from "../core/claims.js" */
/** @import { ColumnDefinition } from "../core/live.js" */
/** @import { KubeObject, Resource } from "../core/paths.js" */
/** @import { Amounts } from "../core/usage.js" */
/** @import { SortKey } from "./rows.js" */

/**
 * @typedef {object} Column
 * @property {string} id its name in the address
 * @property {string} title
 * @property {"name" | "namespace" | "node" | "object" | "hosts" | "status" | "ready" | "number" | "age" | "text"} role
 * @property {boolean} isDefault
 * @property {(item: KubeObject, now: number) => string} text
 * @property {(item: KubeObject) => SortKey} key
 * @property {string} [description]
 */

const AGES = ["Age", "Last Seen", "First Seen", "Last Schedule"];
/** @type {Record<string, Column["role"]>} */
const ROLES = { Status: "status", Phase: "status", State: "status", Ready: "ready", Node: "node" };
/** Columns that kubectl shows only with `-o wide`, but that are worth their room. */
const ALSO_DEFAULT = ["pods/Node", "deployments.apps/Images", "statefulsets.apps/Images"];

/**
 * @param {Resource} resource
 * @param {ColumnDefinition[]} definitions
 * @param {object} context
 * @param {string} context.namespace
 * @param {string | null} context.at
 * @param {Map<string, Amounts> | null} context.usage
 * @param {Map<string, ClaimUsage> | null} [context.claims]
 * @returns {Column[]}
 */
export function columnsOf(resource, definitions, { namespace, at, usage, claims }) {
  const columns = definitions.map((definition, index) => serverColumn(resource, definition, index, at));
  if (resource.namespaced && !namespace) {
    const position = columns.findIndex((it) => it.role === "object" || it.role === "name") + 1;
    columns.splice(
      position,
      0,
      textColumn("Namespace", "namespace", (item) => item.metadata.namespace ?? ""),
    );
  }
  if (usage) columns.push(usageColumn("CPU", "cpu", usage), usageColumn("Memory", "memory", usage));
  if (claims) columns.splice(columns.findIndex((it) => it.id === "capacity") + 1, 0, usedColumn(claims));
  columns.push({ ...textColumn("Labels", "text", labelsOf), isDefault: false });
  return [...columns.filter((it) => it.id !== "age"), ...columns.filter((it) => it.id === "age")];
}

/** @param {string} title @param {Column["role"]} role @param {(item: KubeObject) => string} text @returns {Column} */
function textColumn(title, role, text) {
  const id = title
    .toLowerCase()
    .replace(/[^\p{L}\p{N}]+/gu, "-")
    .replace(/-$/, "");
  return { id, title, role, isDefault: true, text, key: (item) => sortKey(text(item)) };
}

/**
 * @param {Resource} resource
 * @param {ColumnDefinition} definition
 * @param {number} index
 * @param {string | null} at
 * @returns {Column}
 */
function serverColumn(resource, { name, type, format, priority, description }, index, at) {
  /** @param {KubeObject} item */
  const text = (item) => cellText(item.cells[index]);
  const isDefault = !priority || ALSO_DEFAULT.includes(`${resource.id}/${name}`);
  const isNumber = type === "integer" || type === "number";
  const role = ROLES[name] ?? (isNumber ? "number" : "text");
  const column = { ...textColumn(name, role, text), isDefault, description };
  if (format === "name" || name === "Name") {
    return { ...column, role: "name", key: (item) => natural(item.metadata.name) };
  }
  if (resource.kind === "Event" && name === "Type") return { ...column, role: "status" };
  if (resource.kind === "Event" && name === "Object") return { ...column, role: "object" };
  if (resource.kind === "Ingress" && name === "Hosts") return { ...column, role: "hosts" };
  if (name === "Message") return { ...column, text: (item) => withFlags(text(item)) };
  if (name === "Restarts") {
    // "3 (5m ago)" would go stale on the screen.
    return { ...column, ...textColumn(name, "number", (item) => text(item).split(" ")[0]) };
  }
  if (!AGES.includes(name) && type !== "date") return column;

  /** The server sends an age once, so the page counts on from there. @param {KubeObject} item */
  const since = (item) =>
    name === "Age" && item.metadata.creationTimestamp
      ? Date.parse(item.metadata.creationTimestamp)
      : (at ? Date.parse(at) : item.receivedAt) - parseDuration(text(item));
  return {
    ...column,
    role: "age",
    text: (item, now) => (Number.isNaN(since(item)) ? text(item) : duration(now - since(item))),
    key: (item) => -since(item) || "",
  };
}

/** @param {string} title @param {keyof Amounts} field @param {Map<string, Amounts>} usage @returns {Column} */
function usageColumn(title, field, usage) {
  /** @param {KubeObject} item */
  const key = (item) => usage.get(usageKey(item.metadata))?.[field] ?? -1;
  const format = field === "cpu" ? cores : bytes;
  return { ...textColumn(title, "number", (item) => (key(item) < 0 ? "" : format(key(item)))), key };
}

/** @param {Map<string, ClaimUsage>} claims @returns {Column} */
function usedColumn(claims) {
  /** @param {KubeObject} item */
  const text = (item) => {
    const { used, capacity } = claims.get(item.metadata.uid) ?? {};
    return used === undefined ? "" : bytes(used) + (capacity ? ` (${percent(used / capacity)})` : "");
  };
  return { ...textColumn("Used", "number", text), key: (item) => claims.get(item.metadata.uid)?.used ?? -1 };
}

/** @param {unknown} cell */
function cellText(cell) {
  if (cell === null || cell === undefined || cell === "<none>") return "";
  return typeof cell === "object" ? JSON.stringify(cell) : String(cell);
}

/** @param {KubeObject} item */
const labelsOf = (item) =>
  Object.entries(item.metadata.labels ?? {})
    .map(([key, value]) => `${key}=${value}`)
    .join(", ");

/** Sorts `1/3` by its share, and quantities and durations by their value. @param {string} text */
function sortKey(text) {
  const ratio = /^(\d+)\/(\d+)$/.exec(text);
  if (ratio) return Number(ratio[2]) === 0 ? 1 : Number(ratio[1]) / Number(ratio[2]);
  const value = parseDuration(text) || parseQuantity(text);
  return Number.isNaN(value) ? natural(text) : value;
}

/** @type {WeakMap<KubeObject, string>} */
const searchTexts = new WeakMap();

/** All that a word of a search may match: every cell, also of hidden columns. @param {KubeObject} item */
export function searchText(item) {
  let text = searchTexts.get(item);
  if (text === undefined) {
    text = [item.metadata.namespace, ...item.cells.map(cellText)].join("\n").toLowerCase();
    searchTexts.set(item, text);
  }
  return text;
}
