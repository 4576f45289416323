/**
 * @file A log search by `pods/log` alone, for any Kubernetes and for a container's previous run. It reads
 * the end of each container's log and filters in the browser, so it knows no pod that is gone or yet to come.
 */

import { ApiError, api, apiText, codeOf, messageOf } from "../core/api.js";
import { builtIn } from "../core/discovery.js";
import { apiPath, withQuery } from "../core/paths.js";
import { stream } from "../core/socket.js";
import { isError, levelOf, rankOf } from "./levels.js";
import { plainText, searchedTexts } from "./text.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Buckets, Line, Result, Search } from "./search.js" */

/** @typedef {{namespace: string, pod: string, container: string, node?: string}} Source */

const MAX_SOURCES = 20;
const TAIL_LINES = 5000;
/** How a line of a stack trace begins that goes on with the line above. */
const CONTINUATION = /^(\s|Caused by:)/;

/**
 * Like `runSearch`.
 * @param {Search} search
 * @param {AbortSignal} signal
 * @param {(results: Result[]) => void} receive
 */
export async function searchPods(search, signal, receive) {
  const matches = matcher(search);
  const all = await sourcesOf(search, signal);
  const sources = all.slice(0, MAX_SOURCES);
  /** @type {Result[]} */
  const notes =
    all.length > MAX_SOURCES
      ? [{ type: "note", text: `Only ${MAX_SOURCES} of ${all.length} containers are read.` }]
      : [];
  const asked = {
    tailLines: TAIL_LINES,
    sinceTime: !search.context && search.sinceTime,
    previous: search.previous,
  };
  const logs = await Promise.all(
    sources.map(async (source) => {
      const text = await apiText(logPath(source, asked), { signal }).catch((error) => {
        if (signal.aborted || codeOf(error) === 403) throw error;
        notes.push({ type: "note", text: messageOf(error) });
        return "";
      });
      return linesOf(source, text.split("\n"));
    }),
  );
  const found = logs.flatMap((lines) => withContext(lines, matches, search.context));
  found.sort((a, b) => Date.parse(a.time) - Date.parse(b.time));
  const end = { type: /** @type {const} */ ("end"), truncated: found.length > search.limit };
  receive([
    bucketsOf(
      found.filter((line) => !line.context),
      search.histogram,
    ),
    ...found.slice(-search.limit),
    ...notes,
    end,
  ]);
  if (!search.follow) return;
  const follows = sources.map((source, index) => {
    const last = logs[index].at(-1)?.time ?? "";
    const path = logPath(source, { follow: true, sinceTime: last || search.sinceTime });
    // `sinceTime` counts in seconds, so lines come again.
    return stream(path, { signal }, (texts) =>
      receive(linesOf(source, texts).filter((line) => line.time > last && matches(line))),
    );
  });
  await Promise.allSettled(follows);
}

/** @param {Search} search @param {AbortSignal} signal @returns {Promise<Source[]>} */
async function sourcesOf({ namespace, pod, owner, labelSelector, podSelector, container }, signal) {
  const query = { labelSelector: labelSelector || podSelector, limit: 500 };
  const answer = await api(withQuery(apiPath(builtIn("pods"), namespace, pod), pod ? {} : query), { signal });
  /** @type {KubeObject[]} */
  const pods = pod ? [answer] : answer.items;
  // Without a selector only the names tell: those of a workload's pods begin with its own.
  const prefix = owner && !podSelector ? `${owner.split("/")[1]}-` : "";
  return pods
    .filter(({ metadata }) => metadata.name.startsWith(prefix))
    .flatMap(({ metadata: { namespace = "", name }, spec }) =>
      [...(spec.initContainers ?? []), ...spec.containers].map((it) => ({
        namespace,
        pod: name,
        container: it.name,
        node: spec.nodeName,
      })),
    )
    .filter((source) => !container || source.container === container);
}

/** @param {Source} source @param {import("../core/paths.js").Query} query */
function logPath({ namespace, pod, container }, query) {
  return withQuery(apiPath(builtIn("pods"), namespace, pod, "log"), {
    container,
    timestamps: true,
    ...query,
  });
}

/** @param {Source} source @param {string[]} texts each behind its timestamp @returns {Line[]} */
function linesOf(source, texts) {
  /** @type {string | undefined} */
  let level;
  return texts.flatMap((stamped) => {
    const [, time, text] = /^(\d\S+) (.*)$/s.exec(stamped) ?? [];
    if (!time) return [];
    const plain = plainText(text);
    level = (CONTINUATION.test(plain) && level) || levelOf(plain);
    return [{ type: "line", ...source, time, text, level }];
  });
}

/** @param {Search} search @returns {(line: Line) => boolean} */
function matcher({ grep, ignoreCase, level, sinceTime, untilTime }) {
  const isInRange = (/** @type {number} */ time) =>
    !(time < Date.parse(sinceTime) || time > Date.parse(untilTime));
  try {
    const pattern = new RegExp(grep, ignoreCase ? "i" : "");
    return (line) =>
      isInRange(Date.parse(line.time)) &&
      rankOf(line.level) >= rankOf(level) &&
      (!grep || searchedTexts(line.text).some((text) => pattern.test(text)));
  } catch (error) {
    throw new ApiError({ code: 400, message: messageOf(error) });
  }
}

/** @param {Line[]} lines @param {(line: Line) => boolean} matches @param {number} context @returns {Line[]} */
function withContext(lines, matches, context) {
  const isMatch = lines.map(matches);
  let entry = 0;
  const entries = lines.map(({ text }) => (CONTINUATION.test(plainText(text)) ? entry : ++entry));
  const matched = new Set(entries.filter((_, index) => isMatch[index]));
  return lines.flatMap((line, index) => {
    if (isMatch[index]) return [line];
    const isNear = isMatch.slice(Math.max(0, index - context), index + context + 1).includes(true);
    return isNear || matched.has(entries[index]) ? [{ ...line, context: true }] : [];
  });
}

/** @param {Line[]} lines oldest first @param {number} count @returns {Buckets} */
function bucketsOf(lines, count) {
  const times = lines.map(({ time }) => Date.parse(time));
  const start = times[0] ?? Date.now();
  const stepMs = Math.ceil(((times.at(-1) ?? start) - start + 1) / Math.max(1, count));
  const [counts, errors] = [Array(count).fill(0), Array(count).fill(0)];
  (count ? lines : []).forEach(({ level }, index) => {
    const bucket = Math.floor((times[index] - start) / stepMs);
    counts[bucket]++;
    if (isError(level)) errors[bucket]++;
  });
  return { type: "histogram", start, stepMs, counts, errors };
}
