/** @file The namespace and the time in the address, which apply to every page. */

import { api } from "../core/api.js";
import { pathAt } from "../core/paths.js";
import { preference, setPreference } from "../core/preferences.js";
import { currentQuery, href, hrefWith, navigate } from "../core/router.js";
import { openPicker } from "./picker.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Identity } from "./identity.js" */
/** @import { Choice } from "./picker.js" */

const NAMESPACE = /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/;
const UTC_TIME = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z$/;
const MAX_RECENT = 8;

/** Empty for all namespaces, and for a text that cannot be one. @param {URLSearchParams} query */
export function chosenNamespace(query) {
  const name = query.get("ns") ?? "";
  return NAMESPACE.test(name) ? name : "";
}

/** The time in UTC, or null when live. @param {URLSearchParams} query */
export function chosenTime(query) {
  const text = query.get("at") ?? "";
  if (!/^\d{4}-/.test(text) || Number.isNaN(Date.parse(text))) return null;
  return UTC_TIME.test(text) ? text : new Date(text).toISOString();
}

/** @returns {string[]} */
const recentNamespaces = () => preference("namespaces", []);

/**
 * Lets the user choose a namespace. One who may not list them gets the recent ones, and can type any.
 * @param {Identity} identity
 */
export async function pickNamespace(identity) {
  const current = chosenNamespace(currentQuery());
  /** @param {string} name @returns {Choice} */
  const choice = (name, label = name) => ({
    label,
    icon: name === current ? "check" : "namespace",
    run: () => switchTo(name),
  });
  /** @type {string[]} */
  let names = [];
  const add = openPicker({
    title: "Namespace",
    placeholder: "Find or type a namespace…",
    choices: identity.seesAllNamespaces ? [choice("", "All namespaces")] : [],
    fallbacks: (text) =>
      NAMESPACE.test(text) && !names.includes(text) ? [choice(text, `Use “${text}”`)] : [],
  });
  names = await api(pathAt("/api/v1/namespaces", chosenTime(currentQuery()))).then(
    (list) => list.items.map((/** @type {KubeObject} */ it) => it.metadata.name),
    () => [...new Set([current, identity.namespace, ...recentNamespaces()])].filter(Boolean),
  );
  add(names.map((name) => choice(name)));
}

/** An object belongs to its namespace, so from its page this goes to the table. @param {string} name */
function switchTo(name) {
  if (name) setPreference("namespaces", [...new Set([name, ...recentNamespaces()])].slice(0, MAX_RECENT));
  const table = /^(\/resources\/[^/]+)\/[^/]+\/[^/]+/.exec(location.pathname)?.[1];
  navigate(table ? href(table, { ns: name }) : hrefWith({ ns: name }));
}
