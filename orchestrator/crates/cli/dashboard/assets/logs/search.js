/** @file What the user searches for, as the address holds it, and the cluster's log search. */

import { codeOf } from "../core/api.js";
import { parseDuration } from "../core/format.js";
import { withQuery } from "../core/paths.js";
import { stream } from "../core/socket.js";
import { searchPods } from "./pods.js";

/**
 * Whose logs. `podSelector` finds the pods of `owner` where the cluster has no log search.
 * @typedef {{namespace?: string, pod?: string, owner?: string, labelSelector?: string, podSelector?: string}} Scope
 */

/**
 * @typedef {object} Filter
 * @property {string} container
 * @property {string} grep a regular expression
 * @property {boolean} ignoreCase
 * @property {string} level the least
 * @property {number} context
 * @property {string} sinceTime
 * @property {string} untilTime
 * @property {boolean} previous the run before the last restart, which only `pods/log` tells apart
 * @property {boolean} follow
 * @property {number} limit
 * @property {number} histogram how many buckets
 * @property {string} [continue] asks for the lines before those of an earlier answer
 */

/** @typedef {Scope & Filter} Search */

/**
 * @typedef {object} Line
 * @property {"line"} type
 * @property {string} time
 * @property {string} text
 * @property {string} namespace
 * @property {string} pod
 * @property {string} container
 * @property {string} [node]
 * @property {string} [stream]
 * @property {number} [restartCount]
 * @property {string} [level]
 * @property {boolean} [context] it is only near a match
 * @property {boolean} [gone] its pod is deleted
 */

/** @typedef {{type: "histogram", start: number, stepMs: number, counts: number[], errors: number[]}} Buckets */
/** @typedef {{type: "unreachable", node: string, error: string} | {type: "note", text: string}} Gap */
/** @typedef {{type: "end", truncated: boolean, continue?: string}} End */
/** @typedef {Line | Buckets | Gap | {type: "reachable", node: string} | End} Result */

const PAGE_LINES = 500;

/** Whether a search picks single lines, so that their neighbours can be of interest. @param {URLSearchParams} query */
export const isNarrow = (query) =>
  query.has("grep") ||
  query.has("level") ||
  (query.has("until") && query.get("until") === query.get("since"));

/**
 * The search that an address asks for.
 * @param {Scope} scope
 * @param {URLSearchParams} query `since` is a duration or a time, `until` a time
 * @param {string | null} at the slider's time
 * @returns {Search}
 */
export function searchOf(scope, query, at) {
  const get = (/** @type {string} */ name) => query.get(name) ?? "";
  const untilTime = at && !(Date.parse(get("until")) < Date.parse(at)) ? at : get("until");
  const since = (Date.parse(at ?? "") || Date.now()) - parseDuration(get("since"));
  const previous = query.has("previous");
  return {
    ...scope,
    container: get("container"),
    grep: query.has("regex") ? get("grep") : get("grep").replace(/[\\.+*?()|[\]{}^$]/g, "\\$&"),
    ignoreCase: query.has("grep") && !query.has("case"),
    level: get("level"),
    context: isNarrow(query) ? Number(get("context")) || 0 : 0,
    sinceTime: Number.isFinite(since) ? new Date(since).toISOString() : get("since"),
    untilTime,
    previous,
    follow: !untilTime && !previous && !query.has("paused"),
    limit: PAGE_LINES,
    histogram: untilTime && untilTime === get("since") ? 0 : 90,
  };
}

/**
 * Runs a search until its stored lines have come or, if it follows, until `signal` aborts or it breaks.
 * @param {Search} search
 * @param {AbortSignal} signal
 * @param {(results: Result[]) => void} receive
 */
export async function runSearch(search, signal, receive) {
  if (search.previous) return searchPods(search, signal, receive);
  const { context, histogram } = search;
  const query = { ...search, podSelector: null, context: context || null, histogram: histogram || null };
  try {
    await stream(withQuery("/orchestrator/v1/logs", query), { signal }, (lines) =>
      receive(lines.filter(Boolean).map((line) => JSON.parse(line))),
    );
  } catch (error) {
    // Kubernetes has no such path, and forbids most users the paths that it does not have.
    if (codeOf(error) !== 404 && codeOf(error) !== 403) throw error;
    await searchPods(search, signal, receive);
  }
}
