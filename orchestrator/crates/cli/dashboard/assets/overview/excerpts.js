/** @file The last lines that failed containers wrote, read once for each run. */

import { apiText } from "../core/api.js";
import { withQuery } from "../core/paths.js";

/** @import { View } from "../core/router.js" */
/** @import { Problem } from "./problems.js" */

const LINES = 4;
const LINE_LENGTH = 300;
// eslint-disable-next-line no-control-regex -- these are what it removes
const ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b-\x1f\x7f]/g;

export class Excerpts {
  /** By the key of their problem. @type {Map<string, {run: string, text: string}>} */
  #excerpts = new Map();
  #view;
  #onLoad;

  /** @param {View} view @param {() => void} onLoad */
  constructor(view, onLoad) {
    this.#view = view;
    this.#onLoad = onLoad;
  }

  /** Forgets all others. @param {Problem[]} problems */
  keep(problems) {
    const keys = new Set(problems.map((it) => it.key));
    for (const key of this.#excerpts.keys()) if (!keys.has(key)) this.#excerpts.delete(key);
  }

  /** The text so far; that of the run before stays until the next has been read. @param {Problem} problem */
  get(problem) {
    const { key, source, finding } = problem;
    if (!finding.container) return "";
    const statuses = [
      ...(source.status.initContainerStatuses ?? []),
      ...(source.status.containerStatuses ?? []),
    ];
    const restarts = statuses.find((it) => it.name === finding.container)?.restartCount;
    const run = [source.metadata.uid, finding.container, restarts, finding.previous].join();
    let excerpt = this.#excerpts.get(key);
    if (excerpt?.run !== run) {
      excerpt = { run, text: excerpt?.text ?? "" };
      this.#excerpts.set(key, excerpt);
      void this.#load(problem, excerpt);
    }
    return excerpt.text;
  }

  /** Without the right to read logs there is simply no excerpt. @param {Problem} problem @param {{text: string}} excerpt */
  async #load(problem, excerpt) {
    const { at } = this.#view;
    const lines = await (at ? this.#linesUntil(problem, at) : this.#lastLines(problem)).catch(() => []);
    if (lines.length === 0) return;
    excerpt.text = lines.map((line) => line.replace(ESCAPES, "").slice(0, LINE_LENGTH)).join("\n");
    this.#onLoad();
  }

  /** @param {Problem} problem */
  async #lastLines({ source: { metadata }, finding: { container, previous } }) {
    const path = `/api/v1/namespaces/${metadata.namespace}/pods/${metadata.name}/log`;
    const query = { container, previous, tailLines: LINES, limitBytes: 1 << 16 };
    return (await apiText(withQuery(path, query), { signal: this.#view.signal })).split("\n").filter(Boolean);
  }

  /** @param {Problem} problem @param {string} untilTime @returns {Promise<string[]>} */
  async #linesUntil({ source: { metadata }, finding: { container } }, untilTime) {
    const query = { namespace: metadata.namespace, uid: metadata.uid, container, untilTime, limit: LINES };
    const text = await apiText(withQuery("/orchestrator/v1/logs", query), { signal: this.#view.signal });
    const records = text
      .split("\n")
      .filter(Boolean)
      .map((line) => JSON.parse(line));
    return records.filter((it) => it.type === "line").map((it) => it.text);
  }
}
