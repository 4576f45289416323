/**
 * @file What `orchestrator why` finds in the namespaces of a view.
 *
 * The dashboard's server gathers the facts and applies the rules. Namespaces take turns, one at a time and
 * with pauses, so a larger cluster gets older answers, and not more load.
 */

import { codeOf, messageOf, request } from "../core/api.js";
import { counted, duration } from "../core/format.js";
import { every } from "../core/timers.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { View } from "../core/router.js" */

/**
 * @typedef {object} Explanation
 * @property {KubeObject} source its kind and a part of its metadata
 * @property {{cause: string, details: string[], remedies: string[]}[]} findings faults first
 * @property {string} text as `why` prints it
 * @property {boolean} isFault
 * @property {boolean} isPodDown the source is a pod that is not ready, and may merely be on its way
 */

/** @typedef {{problems: Explanation[], gaps: string[], unchecked: string[], isIncomplete: boolean}} Survey */

const TICK_MS = 1000;
/** After this time a round begins no further namespace. */
const ROUND_MS = 2000;
/** The pause after a round is so many times as long as the round. */
const PAUSE_FACTOR = 4;
/** The shortest pause once a page has been open for a while. */
const SETTLED_PAUSE_MS = 10_000;
/** A round may seem endless because the computer has slept. */
const MAX_PAUSE_MS = 120_000;
/** The age from which answers are said to be old. */
const STALE_MS = 60_000;

/** @type {Survey} */
const EMPTY = { problems: [], gaps: [], unchecked: [], isIncomplete: false };

/**
 * A page is often opened just after a change, so its first pauses may be short.
 * @param {number} roundMs how long the round took
 * @param {number} openMs how long the page has been open
 */
export function pauseAfter(roundMs, openMs) {
  const shortest = Math.min(openMs / 5, SETTLED_PAUSE_MS);
  return Math.min(Math.max(shortest, PAUSE_FACTOR * roundMs), MAX_PAUSE_MS);
}

export class Surveys {
  /** Whether the first round has ended. */
  isExamined = false;
  /** By namespace; null until its first turn. @type {Map<string, Survey & {readAt: number, hasFailed?: boolean} | null>} */
  #surveys = new Map();
  #openedAt = performance.now();
  #pausedUntil = 0;
  #view;
  #namespaces;
  #onChange;

  /**
   * @param {Pick<View, "at" | "signal">} view
   * @param {() => string[]} namespaces those of the view, at the time of the call
   * @param {() => void} onChange
   */
  constructor(view, namespaces, onChange) {
    this.#view = view;
    this.#namespaces = namespaces;
    this.#onChange = onChange;
  }

  start() {
    void every(TICK_MS, this.#view.signal, () => this.refresh());
  }

  /** Asks about the namespaces that have waited longest, unless the pause lasts. */
  async refresh() {
    const began = performance.now();
    if (began < this.#pausedUntil) return;
    this.#surveys = new Map(this.#namespaces().map((name) => [name, this.#surveys.get(name) ?? null]));

    const queue = [...this.#surveys].sort(([, a], [, b]) => (a?.readAt ?? -1) - (b?.readAt ?? -1));
    for (const [namespace, last] of queue) {
      if (this.#view.signal.aborted || performance.now() - began >= ROUND_MS) break;
      // The past does not change.
      if (this.#view.at && last && !last.hasFailed) continue;
      this.#surveys.set(namespace, { ...(await this.#ask(namespace)), readAt: performance.now() });
      this.#onChange();
    }

    const ended = performance.now();
    this.#pausedUntil = ended + pauseAfter(ended - began, ended - this.#openedAt);
    this.isExamined = true;
    this.#onChange();
  }

  /** @param {string} namespace @returns {Promise<Survey & {hasFailed?: boolean}>} */
  async #ask(namespace) {
    const { at, signal } = this.#view;
    try {
      return await (await request("/-/survey", { body: { namespace, at: at || null }, signal })).json();
    } catch (error) {
      if (codeOf(error) === 404) return EMPTY;
      const gaps = [`namespace ${namespace} (${messageOf(error)})`];
      return { ...EMPTY, gaps, isIncomplete: true, hasFailed: true };
    }
  }

  /** The answers of all namespaces as one. @returns {Survey} */
  total() {
    const surveys = [...this.#surveys.values()].flatMap((survey) => survey ?? []);
    // A page names only the first gaps, so the large ones lead.
    surveys.sort((a, b) => Number(b.isIncomplete) - Number(a.isIncomplete));
    const gaps = [...new Set(surveys.flatMap((survey) => survey.gaps))];

    const age = performance.now() - Math.min(...surveys.map((survey) => survey.readAt));
    if (!this.#view.at && age > STALE_MS) gaps.unshift(`some changes of the last ${duration(age)}`);
    const waiting = this.#surveys.size - surveys.length;
    if (waiting > 0 && this.isExamined) gaps.unshift(`${counted(waiting, "namespace")} (not reached yet)`);

    return {
      problems: surveys.flatMap((survey) => survey.problems),
      unchecked: [...new Set(surveys.flatMap((survey) => survey.unchecked))],
      gaps,
      isIncomplete: waiting > 0 || surveys.some((survey) => survey.isIncomplete),
    };
  }
}
