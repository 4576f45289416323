/** @file The pieces that the cards of an object's page are made of. */

import { chip } from "../components/badge.js";
import { findResource, resourceOf } from "../core/discovery.js";
import { h } from "../core/dom.js";
import { age, dateTime } from "../core/format.js";
import { objectHref } from "../core/router.js";

/** @import { Child } from "../core/dom.js" */

/** Names and values; those without a value are left out. @typedef {Record<string, Child>} Facts */

/** @param {string} title @param {Child} content @param {Child} [aside] for the header's right end */
export function card(title, content, aside) {
  const header = h("div", "card-header", h("h2", null, title), h("span", "spacer"), aside);
  return h("section", { class: "card", "aria-label": title, "data-key": title }, header, content);
}

/** @param {Facts} entries */
export function facts(entries) {
  const present = Object.entries(entries).filter(([, value]) =>
    Array.isArray(value) ? value.length > 0 : value || value === 0,
  );
  return h(
    "dl",
    "facts",
    present.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]),
  );
}

/** A short table without its empty columns. It scrolls sideways on a narrow screen. @param {string[]} columns @param {Child[][]} rows */
export function table(columns, rows) {
  const used = columns
    .map((_, index) => index)
    .filter((index) => rows.some((cells) => cells[index] || cells[index] === 0));
  const head = h(
    "tr",
    null,
    used.map((index) => h("th", null, columns[index])),
  );
  const body = rows.map((cells) =>
    h(
      "tr",
      null,
      used.map((index) => h("td", { "data-column": columns[index] }, cells[index])),
    ),
  );
  return h(
    "div",
    { class: "table-scroller", tabindex: 0 },
    h("table", "table", h("thead", null, head), h("tbody", null, body)),
  );
}

/** The beginning of a text that may be long. The YAML has all of it. @param {string} text */
export const shortened = (text, length = 400) => (text.length > length ? `${text.slice(0, length)}…` : text);

/** @param {string[] | undefined} texts */
export const chips = (texts) =>
  Boolean(texts?.length) &&
  h(
    "span",
    "chips",
    texts?.map((text) => chip(text)),
  );

/** Each item on a line of its own. @param {Child[] | undefined} items */
export const lines = (items) => (items ?? []).map((item) => h("div", null, item));

/** @param {Child} text */
export const mono = (text) => text && h("span", "mono", text);

/** @param {Child} text */
export const muted = (text) => text && h("span", "muted", text);

/**
 * A link to an object, or its name alone if the cluster does not serve the kind.
 * @param {string | {apiVersion?: string, kind?: string}} kind a resource's ID, or a reference
 * @param {string | undefined} namespace
 * @param {string | undefined} name
 */
export function link(kind, namespace, name) {
  const resource = typeof kind === "string" ? findResource(kind) : resourceOf(kind);
  return name && resource ? h("a", { href: objectHref(resource, { namespace, name }) }, name) : name;
}

/** `5m ago`, with the time as its tooltip. @param {string | undefined} time @param {string | null} at */
export function ago(time, at) {
  const text = `${age(time, at)} ago`.replace(/^0s ago/, "just now");
  return time && h("time", { datetime: time, title: dateTime(time) }, text);
}

/** `name: value` for each entry of a map. @param {Record<string, unknown> | undefined} map */
export const pairs = (map) => Object.entries(map ?? {}).map(([name, value]) => `${name}: ${value}`);
