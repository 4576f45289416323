/** @file How many lines there are over time. A click, a drag or Enter zooms into a stretch of it. */

import { timeTicks } from "../chart.js";
import { fill, h, svg } from "../core/dom.js";
import { clockTime, counted } from "../core/format.js";
import { oncePerFrame } from "../core/timers.js";
import { isError } from "./levels.js";

/** @import { Buckets, Line } from "./search.js" */

const HEIGHT = 48;
const AXIS = 18;
const MAX_BAR = 32;
/** New lines add buckets; beyond this many, neighbours are merged. */
const MAX_BUCKETS = 160;

export class Histogram {
  /** @type {Omit<Buckets, "type">} */
  #buckets = { start: 0, stepMs: 1, counts: [], errors: [] };
  /** The chosen buckets, from where a drag began to where it is. @type {[number, number] | null} */
  #chosen = null;
  #plot = svg("svg", { height: HEIGHT + AXIS, "aria-hidden": true });
  #caption = h("p", "histogram-caption");
  #area;
  #redraw;
  #zoom;

  /** @param {AbortSignal} signal @param {(since: string, until: string) => void} zoom */
  constructor(signal, zoom) {
    this.#zoom = zoom;
    this.#redraw = oncePerFrame(signal, () => this.#draw());
    const props = {
      class: "chart-area",
      tabindex: 0,
      role: "slider",
      "aria-label": "Lines over time; Enter zooms in",
      "aria-valuemin": 0,
      "aria-valuenow": 0,
    };
    const area = (this.#area = h("div", props, this.#plot));
    this.element = h("div", { class: "histogram", hidden: true }, this.#caption, area);
    area.addEventListener("pointerdown", (event) => {
      area.setPointerCapture(event.pointerId);
      this.#choose(this.#bucketAt(event));
    });
    area.addEventListener("pointermove", (event) => this.#choose(this.#bucketAt(event), event.buttons === 1));
    area.addEventListener("pointerup", (event) => event.button === 0 && this.#zoomIn());
    for (const type of ["pointerleave", "blur"]) area.addEventListener(type, () => this.#choose(null));
    area.addEventListener("keydown", (event) => this.#press(event));
    const observer = new ResizeObserver(this.#redraw);
    observer.observe(area);
    signal.addEventListener("abort", () => observer.disconnect());
  }

  /** @param {Buckets | undefined} buckets */
  show(buckets) {
    this.#buckets = buckets ?? { start: 0, stepMs: 1, counts: [], errors: [] };
    this.#chosen = null;
    this.element.hidden = total(this.#buckets.counts) === 0;
    this.#redraw();
  }

  /** Counts a line that has come since. @param {Line} line */
  add({ time, level }) {
    if (this.element.hidden)
      this.#buckets = {
        start: Date.parse(time),
        stepMs: 1000,
        counts: Array(30).fill(0),
        errors: Array(30).fill(0),
      };
    const buckets = this.#buckets;
    const index = () => Math.max(0, Math.floor((Date.parse(time) - buckets.start) / buckets.stepMs));
    while (index() >= MAX_BUCKETS) {
      Object.assign(buckets, {
        stepMs: 2 * buckets.stepMs,
        counts: halve(buckets.counts),
        errors: halve(buckets.errors),
      });
    }
    while (buckets.counts.length <= index())
      for (const values of [buckets.counts, buckets.errors]) values.push(0);
    buckets.counts[index()]++;
    if (isError(level)) buckets.errors[index()]++;
    this.element.hidden = false;
    this.#redraw();
  }

  /** The first chosen bucket, and the one after the last; all if none is chosen. */
  get #range() {
    const ends = this.#chosen ?? [0, this.#buckets.counts.length - 1];
    return [Math.min(...ends), Math.max(...ends) + 1];
  }

  /** @param {number} index */
  #timeOf(index) {
    return this.#buckets.start + index * this.#buckets.stepMs;
  }

  #draw() {
    const { start, stepMs, counts, errors } = this.#buckets;
    const width = this.#area.clientWidth;
    if (!width || counts.length === 0) return;
    const [slot, highest] = [width / counts.length, Math.max(1, ...counts)];
    const thickness = Math.min(MAX_BAR, slot * 0.8);
    /** @param {string} name @param {number[]} values */
    const bars = (name, values) => {
      const bar = (/** @type {number} */ value, /** @type {number} */ index) =>
        value
          ? `M${(index + 0.5) * slot - thickness / 2} ${HEIGHT}v${-Math.max(2, (value / highest) * HEIGHT)}h${thickness}V${HEIGHT}z`
          : "";
      return svg("path", { class: name, d: values.map(bar).join("") });
    };
    const [from, to] = this.#range;
    fill(
      this.#plot,
      this.#chosen &&
        svg("rect", {
          class: "histogram-chosen",
          x: from * slot,
          width: (to - from) * slot,
          height: HEIGHT,
        }),
      svg("path", { class: "chart-grid", d: `M0 ${HEIGHT + 0.5}H${width}` }),
      bars("histogram-lines", counts),
      bars("histogram-errors", errors),
      timeTicks(start, this.#timeOf(counts.length), width).map(({ time, label }) =>
        svg(
          "text",
          { x: ((time - start) / stepMs) * slot, y: HEIGHT + AXIS - 3, "text-anchor": "middle" },
          label,
        ),
      ),
    );
    const failures = total(errors.slice(from, to));
    fill(
      this.#caption,
      h("strong", null, counted(total(counts.slice(from, to)), "line")),
      failures > 0 && h("span", "toned tone-bad", ` ${counted(failures, "error")}`),
      h("span", "muted", ` ${clockTime(this.#timeOf(from))} to ${clockTime(this.#timeOf(to))}`),
    );
    this.#area.ariaValueMax = String(counts.length);
    this.#area.ariaValueNow = String(from);
    this.#area.ariaValueText = this.#caption.textContent;
  }

  /** @param {PointerEvent} event */
  #bucketAt({ clientX }) {
    const { left, width } = this.#area.getBoundingClientRect();
    return Math.floor(((clientX - left) / width) * this.#buckets.counts.length);
  }

  /** @param {number | null} index @param {boolean} [extend] */
  #choose(index, extend) {
    const bucket = Math.max(0, Math.min(this.#buckets.counts.length - 1, index ?? 0));
    this.#chosen = index === null ? null : [extend && this.#chosen ? this.#chosen[0] : bucket, bucket];
    this.#redraw();
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const move = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity }[event.key];
    if (event.key === "Enter") this.#zoomIn();
    else if (move) this.#choose((this.#chosen?.[1] ?? this.#buckets.counts.length) + move, event.shiftKey);
    else return;
    event.preventDefault();
  }

  #zoomIn() {
    const [since, until] = this.#range.map((index) => new Date(this.#timeOf(index)).toISOString());
    if (this.#chosen) this.#zoom(since, until);
  }
}

/** @param {number[]} values */
const total = (values) => values.reduce((sum, value) => sum + value, 0);

/** Adds neighbours. @param {number[]} values */
const halve = (values) =>
  values.flatMap((value, index) => (index % 2 ? [] : [value + (values[index + 1] ?? 0)]));
