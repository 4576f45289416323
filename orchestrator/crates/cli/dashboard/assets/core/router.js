/**
 * @file Addresses, and the lifetime of the view that each one shows.
 *
 *     /                                   the overview
 *     /nodes, /logs, /forwards
 *     /resources/deployments.apps         a table
 *     /resources/deployments.apps/NS/NAME an object; without NS if its kind has none
 *
 * The parameters `cluster` (a context of the kubeconfig), `ns` and `at` (a time in the past) follow every link.
 * A click on any `<a>` with such an address navigates without loading the page.
 */

import { withQuery } from "./paths.js";

/** @import { Query, Resource } from "./paths.js" */

/**
 * What a page's `render(view)` gets. A change of address, namespace or time ends a view and makes a new one.
 * @typedef {object} View
 * @property {HTMLElement} root an empty flex column in the document, which scrolls if it overflows
 * @property {AbortSignal} signal aborts when the view ends
 * @property {AbortSignal} pageSignal aborts when the path changes, so it outlasts the views of a page's tabs
 * @property {URLSearchParams} query
 * @property {string} namespace the object's own on its page, else the chosen one; empty for all
 * @property {string | null} at the slider's time in RFC 3339, null when live; the past is read-only
 */

/** @typedef {View & {resource: Resource}} TableView */
/** @typedef {View & {resource: Resource, name: string}} ObjectView */

/** Fires `navigate` when the address needs a new view. */
export const routing = new EventTarget();

/** Each with its question. @type {Map<(isSamePage: boolean) => boolean, string>} */
const guards = new Map();
let shown = "";

export const currentQuery = () => new URLSearchParams(location.search);

/**
 * The address of a page, with the present cluster, namespace and time unless `query` overrides them.
 * @param {string} path
 * @param {Query} [query]
 */
export function href(path, query) {
  const current = currentQuery();
  return withQuery(path, {
    cluster: current.get("cluster"),
    ns: current.get("ns"),
    at: current.get("at"),
    ...query,
  });
}

/** The address of a table. @param {{id: string}} resource @param {Query} [query] */
export const tableHref = (resource, query) => href(`/resources/${resource.id}`, query);

/**
 * The address of an object's page: `objectHref(pods, pod.metadata, { tab: "logs" })`.
 * @param {{id: string, namespaced: boolean}} resource
 * @param {{namespace?: string, name: string}} metadata
 * @param {Query} [query]
 */
export function objectHref(resource, { namespace, name }, query) {
  const segments = resource.namespaced ? [namespace ?? "", name] : [name];
  return href(`/resources/${resource.id}/${segments.map(encodeURIComponent).join("/")}`, query);
}

/** The present address with some parameters changed; an empty value removes one. @param {Query} changes */
export function hrefWith(changes) {
  return withQuery(location.pathname, { ...Object.fromEntries(currentQuery()), ...changes });
}

/**
 * Goes to an address, with a new view.
 * @param {string} address
 * @param {{replace?: boolean}} [options] `replace` leaves no step for the Back button
 */
export function navigate(address, { replace = false } = {}) {
  if (!mayLeave(address)) return;
  setAddress(address, replace || address === shown);
  routing.dispatchEvent(new Event("navigate"));
}

/**
 * Records a view's own state in the address; the view stays.
 * @param {Query} changes
 * @param {{push?: boolean}} [options] `push` makes a step for the Back button
 */
export function setQuery(changes, { push = false } = {}) {
  setAddress(hrefWith(changes), !push);
}

/**
 * Asks before the user leaves, until `signal` aborts and as long as `hasUnsavedWork` says so.
 * @param {AbortSignal} signal
 * @param {(isSamePage: boolean) => boolean} hasUnsavedWork is told whether the next view has the same path
 * @param {string} [question]
 */
export function guardLeaving(signal, hasUnsavedWork, question = "Discard your unsaved changes?") {
  guards.set(hasUnsavedWork, question);
  signal.addEventListener("abort", () => guards.delete(hasUnsavedWork));
}

/** Names the browser's tab. @param {string[]} parts most specific first */
export function setTitle(...parts) {
  document.title = [...parts, "Orchestrator"].filter(Boolean).join(" · ");
}

/** Takes over links and the Back button. */
export function startRouter() {
  shown = location.pathname + location.search;
  document.addEventListener("click", followLink);
  addEventListener("beforeunload", (event) => questionBeforeLeaving(false) && event.preventDefault());
  addEventListener("popstate", () => {
    if (location.pathname + location.search === shown) return;
    if (!mayLeave(location.href)) return setAddress(shown, false);
    shown = location.pathname + location.search;
    routing.dispatchEvent(new Event("navigate"));
  });
}

/** @param {boolean} isSamePage */
const questionBeforeLeaving = (isSamePage) => [...guards].find(([guard]) => guard(isSamePage))?.[1];

/** @param {string} address */
function mayLeave(address) {
  const [from, to] = [shown, address].map((it) => new URL(it, location.origin).pathname);
  const question = questionBeforeLeaving(from === to);
  return !question || confirm(question);
}

/** @param {string} address @param {boolean} replace */
function setAddress(address, replace) {
  history[replace ? "replaceState" : "pushState"](null, "", address);
  shown = location.pathname + location.search;
}

/** @param {MouseEvent} event */
function followLink(event) {
  const link = event.target instanceof Element ? event.target.closest("a") : null;
  const address = link?.getAttribute("href");
  const isModified = event.button !== 0 || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey;
  if (!link || !address?.startsWith("/") || link.target || link.download) return;
  if (isModified || event.defaultPrevented) return;
  event.preventDefault();
  navigate(address);
}
