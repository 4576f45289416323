/**
 * @file The lines on screen. The list keeps to its end while the user is there. Once they scroll up or open
 * a line it stands still, and new lines wait. Both the rows and the waiting lines are bounded.
 */

import { seriesColor } from "../chart.js";
import { button } from "../components/button.js";
import { copyText } from "../components/toast.js";
import { builtIn } from "../core/discovery.js";
import { fill, h } from "../core/dom.js";
import { clockTime, counted, dateTime } from "../core/format.js";
import { objectHref } from "../core/router.js";
import { oncePerFrame } from "../core/timers.js";
import { LEVELS, rankOf } from "./levels.js";
import { ansiPieces, drawPieces, fieldPieces, fieldsOf, plainText } from "./text.js";

/** @import { Child } from "../core/dom.js" */
/** @import { Line } from "./search.js" */

/**
 * @typedef {object} Looks
 * @property {RegExp | null} pattern what to mark
 * @property {boolean} raw leaves JSON as it is
 * @property {string | null} focus the time of a line to point out
 * @property {(line: Line) => string} sourceOf empty if all lines have the same
 */

const MAX_ROWS = 1500;
/** A row shows so many characters; its details show all. */
const MAX_CHARACTERS = 4000;

export class LineList {
  /** @type {Looks} */
  #looks = { pattern: null, raw: false, focus: null, sourceOf: () => "" };
  /** @type {Line[]} */
  #waiting = [];
  #waitingCount = 0;
  #isAtEnd = true;
  /** The restart count of the last row of each container. @type {Map<string, number>} */
  #runs = new Map();
  /** @type {WeakMap<Element, Line>} */
  #lines = new WeakMap();
  #top = h("div", "log-top");
  #rows = h("div", "log-rows");
  #empty = h("div", "log-empty");
  // New lines are not announced: a busy log would drown all else.
  #scroller = h(
    "div",
    { class: "log-scroller", role: "log", tabindex: 0, "aria-label": "Log lines", "aria-live": "off" },
    this.#top,
    this.#rows,
    this.#empty,
  );
  #jump = h("button", {
    type: "button",
    class: "button primary small log-jump",
    hidden: true,
    onclick: () => this.#toEnd(),
  });
  #earlier;
  #redraw;

  element = h("div", "log-list", this.#scroller, this.#jump);

  /** @param {AbortSignal} signal @param {(until: string) => void} showEarlier */
  constructor(signal, showEarlier) {
    const onEarlier = () => showEarlier(this.#lines.get(this.#rows.children[0])?.time ?? "");
    this.#earlier = button("Earlier lines", onEarlier, { icon: "arrowUp", small: true });
    this.#redraw = oncePerFrame(signal, () => this.#drawWaiting());
    const scroller = this.#scroller;
    let lastTop = 0;
    scroller.addEventListener("scroll", () => {
      const isAtEnd = scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 8;
      // Rows that grow push the end away too, but only the user scrolls up.
      if (isAtEnd || scroller.scrollTop < lastTop) this.#isAtEnd = isAtEnd;
      lastTop = scroller.scrollTop;
      this.#redraw();
    });
    scroller.addEventListener("keydown", (event) => this.#press(event));
    this.#rows.addEventListener("click", ({ target }) => {
      const row = target instanceof Element && !target.closest(".log-details") && target.closest(".log-row");
      if (row && getSelection()?.isCollapsed !== false) this.#toggle(row);
    });
    const observer = new ResizeObserver(this.#redraw);
    observer.observe(scroller);
    signal.addEventListener("abort", () => observer.disconnect());
  }

  /**
   * Replaces all lines.
   * @param {Line[]} lines
   * @param {Looks} looks
   * @param {{truncated?: boolean, empty?: Child}} options `empty` is shown until there is a line
   */
  show(lines, looks, { truncated, empty }) {
    this.#looks = looks;
    this.#runs.clear();
    this.#rows.style.removeProperty("--source");
    fill(this.#rows);
    fill(this.#top, truncated && this.#earlier);
    fill(this.#empty, empty);
    this.#waiting = lines.slice(-MAX_ROWS);
    this.#toEnd();
    const focused = this.#rows.querySelector(".focused");
    if (!focused) return;
    this.#isAtEnd = false;
    focused.scrollIntoView({ block: "center" });
  }

  /** @param {Line[]} lines */
  append(lines) {
    this.#waiting = this.#waiting.concat(lines).slice(-MAX_ROWS);
    this.#waitingCount += lines.length;
    this.#redraw();
  }

  /** @param {boolean} wraps */
  setWrap(wraps) {
    this.#rows.classList.toggle("wrapped", wraps);
    this.#redraw();
  }

  #toEnd() {
    this.#isAtEnd = true;
    this.#drawWaiting();
  }

  #drawWaiting() {
    const rows = this.#rows;
    if (this.#isAtEnd) {
      const widest = Math.max(
        0,
        ...this.#waiting.map((line) => this.#looks.sourceOf(line).length + (line.gone ? 6 : 0)),
      );
      if (widest > Number(rows.style.getPropertyValue("--source")))
        rows.style.setProperty("--source", String(widest));
      rows.append(...this.#waiting.splice(0).map((line) => this.#drawRow(line)));
      if (rows.childElementCount > MAX_ROWS) fill(this.#top, this.#earlier);
      for (let extra = rows.childElementCount - MAX_ROWS; extra > 0; extra--) rows.firstChild?.remove();
      this.#waitingCount = 0;
      this.#empty.hidden = rows.hasChildNodes();
      this.#scroller.scrollTop = this.#scroller.scrollHeight;
    }
    this.#jump.hidden = this.#waitingCount === 0;
    this.#jump.textContent = counted(this.#waitingCount, "new line");
  }

  /** @param {Line} line */
  #drawRow(line) {
    const { pattern, raw, focus, sourceOf } = this.#looks;
    const isLong = line.text.length > MAX_CHARACTERS;
    const fields = !raw && !isLong && fieldsOf(line.text);
    const pieces = fields
      ? fieldPieces(fields)
      : ansiPieces(isLong ? `${line.text.slice(0, MAX_CHARACTERS)}…` : line.text);
    const [source, level] = [sourceOf(line), LEVELS[rankOf(line.level)]];
    const classes = [
      "log-row",
      level && `level-${level}`,
      line.context && "context",
      line.time === focus && "focused",
    ];
    const time = `${clockTime(line.time)}.${String(Date.parse(line.time) % 1000).padStart(3, "0")}`;
    const row = h(
      "div",
      classes.filter(Boolean).join(" "),
      h("button", { type: "button", class: "log-time", tabindex: -1, "aria-expanded": false }, time),
      source &&
        h(
          "span",
          { class: "log-source", title: source, style: { color: colorOf(source) } },
          h("span", "truncate", source),
          line.gone && h("i", null, "gone"),
        ),
      h(
        "span",
        "log-text",
        fields && level && h("b", "log-level", `${level.toUpperCase()} `),
        drawPieces(pieces, pattern),
      ),
    );
    if (this.#beginsRun(line)) row.dataset.restart = `${line.container}: restart ${line.restartCount}`;
    this.#lines.set(row, line);
    return row;
  }

  /** @param {Line} line */
  #beginsRun({ namespace, pod, container, restartCount = 0 }) {
    const key = `${namespace}/${pod}/${container}`;
    const before = this.#runs.get(key) ?? restartCount;
    if (this.#runs.size > MAX_ROWS) this.#runs.clear();
    this.#runs.set(key, restartCount);
    return restartCount > before;
  }

  /** @param {Element} row */
  #toggle(row) {
    const [line, open] = [this.#lines.get(row), row.querySelector(".log-details")];
    row.children[0].ariaExpanded = String(!open);
    if (open || !line) return open?.remove();
    this.#isAtEnd = false;
    row.appendChild(drawDetails(line)).scrollIntoView({ block: "nearest" });
  }

  /** Enter steps from the list to its last line, and the arrow keys from line to line. @param {KeyboardEvent} event */
  #press(event) {
    const row =
      event.target instanceof Element && event.target.matches(".log-time")
        ? event.target.parentElement
        : null;
    const fromList = event.target === this.#scroller && event.key === "Enter" && this.#rows.lastElementChild;
    const next =
      fromList || { ArrowUp: row?.previousElementSibling, ArrowDown: row?.nextElementSibling }[event.key];
    if (!next) return;
    event.preventDefault();
    next.querySelector("button")?.focus();
  }
}

/** Sources take the colours in turn, and keep theirs. @type {Map<string, string>} */
const colors = new Map();

/** @param {string} source */
function colorOf(source) {
  if (colors.size > 10 * MAX_ROWS) colors.clear();
  if (!colors.has(source)) colors.set(source, seriesColor(colors.size));
  return colors.get(source);
}

/** @param {Line} line */
function drawDetails(line) {
  const { time, namespace, pod, container, node, stream, gone } = line;
  const fields = fieldsOf(line.text);
  const podHref = (/** @type {import("../core/paths.js").Query} */ query) =>
    objectHref(builtIn("pods"), { namespace, name: pod }, query);
  const around = podHref({ tab: "logs", container, since: time, until: time, context: 20 });
  const facts = {
    Time: dateTime(time),
    Namespace: namespace,
    Pod: h("a", { href: podHref({}) }, pod, gone && " (deleted)"),
    Container: container,
    Node: node,
    Stream: stream,
  };
  return h(
    "div",
    "log-details stack",
    h(
      "dl",
      "facts",
      Object.entries(facts).map(([name, value]) =>
        value ? [h("dt", null, name), h("dd", null, value)] : [],
      ),
    ),
    h("pre", "code", fields ? JSON.stringify(fields, null, 2) : drawPieces(ansiPieces(line.text), null)),
    h(
      "div",
      "toolbar",
      h("a", { class: "button small", href: around }, "Show in context"),
      button("Copy", () => copyText(plainText(line.text), "Line"), { icon: "copy", small: true }),
    ),
  );
}
