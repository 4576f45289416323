/** @file The last hour of CPU and memory, with a line for each node, while few enough are on the page. */

import { BYTES, CORES, LineChart } from "../chart.js";
import { api } from "../core/api.js";
import { h } from "../core/dom.js";
import { debounce, every } from "../core/timers.js";

/** A chart has as many colours. */
const MAX_NODES = 6;
const REFRESH_MS = 15_000;

export class Trends {
  /** @type {string[]} */
  #names = [];
  #view;
  #charts;
  #loadSoon;

  /** @param {import("../core/router.js").View} view */
  constructor(view) {
    const { signal } = view;
    this.#view = view;
    this.#charts = {
      cpu: new LineChart("CPU, last hour", CORES, signal),
      memory: new LineChart("Memory, last hour", BYTES, signal),
    };
    const charts = h("div", "charts", this.#charts.cpu.element, this.#charts.memory.element);
    this.element = h("div", { class: "page-body node-trends", hidden: true }, charts);
    this.#loadSoon = debounce(100, signal, () => this.#load());
    void every(REFRESH_MS, signal, () => this.#load());
  }

  /** @param {string[]} names of the nodes on the page */
  show(names) {
    const wanted = names.length > MAX_NODES ? [] : names.toSorted();
    if (wanted.join() === this.#names.join()) return;
    this.#names = wanted;
    this.#loadSoon();
  }

  /** A node that does not answer has no line, and its card says why. */
  async #load() {
    const { signal, at } = this.#view;
    const names = this.#names;
    const paths = names.map((name) => `/orchestrator/v1/usage/nodes/${name}?range=1h`);
    const answers = await Promise.all(paths.map((path) => api(path, { signal }).catch(() => null)));
    if (names !== this.#names) return;
    const measured = answers.filter((answer) => answer?.items.length > 0);
    this.element.hidden = measured.length === 0;
    if (measured.length === 0) return;
    const { step } = measured[0];
    const start = Math.max(...measured.map((answer) => answer.start));
    for (const [field, chart] of Object.entries(this.#charts)) {
      const lines = measured.map(({ start: own, items: [{ node, series }] }) => ({
        label: node,
        values: (series[field] ?? []).slice((start - own) / step),
      }));
      chart.update({ start, step, lines, at });
    }
  }
}
