/**
 * @file A terminal's screen and keyboard. The dashboard's server emulates the terminal and sends the rows
 * that have changed. A text area lies at the cursor, so that input methods and on-screen keyboards work.
 */

import { copyText } from "../components/toast.js";
import { fill, h } from "../core/dom.js";
import { encodeKey, encodePaste, isPaste } from "./keys.js";
import { cellColor } from "./palette.js";

/**
 * @typedef {object} Span
 * @property {string} text
 * @property {number} cells
 * @property {number | string} [fg]
 * @property {number | string} [bg]
 * @property {boolean} [bold]
 * @property {boolean} [dim]
 * @property {boolean} [italic]
 * @property {boolean} [underline]
 * @property {boolean} [inverse]
 */

/**
 * @typedef {object} Frame
 * @property {number} rows
 * @property {[number, number] | null} cursor
 * @property {number} scrolled how many lines the view is back from the end
 * @property {boolean} applicationCursor
 * @property {boolean} bracketedPaste
 * @property {boolean} alternate whether a full-screen program runs
 * @property {[number, Span[]][]} lines
 */

/** The longest text of one message. */
const INPUT_CHUNK = 4096;

export class Screen {
  /** Receives the messages for the server. @type {(message: Record<string, unknown>) => void} */
  send = () => {};

  /** @type {Omit<Frame, "lines">} */
  #frame = {
    rows: 0,
    cursor: null,
    scrolled: 0,
    applicationCursor: false,
    bracketedPaste: false,
    alternate: false,
  };
  #rows = h("div", "terminal-rows");
  #cursor = h("div", { class: "terminal-cursor", hidden: true });
  #ruler = h("div", { class: "terminal-ruler", "aria-hidden": true });
  #back = h("button", {
    type: "button",
    class: "button small terminal-back",
    hidden: true,
    onclick: () => this.#scrollTo(0),
  });
  #input = h("textarea", {
    class: "terminal-input",
    "aria-label": "Terminal input",
    "aria-describedby": "terminal-hint",
    autocapitalize: "off",
    autocomplete: "off",
    autocorrect: "off",
    spellcheck: "false",
  });
  #grid = h("div", "terminal-grid", this.#rows, this.#cursor, this.#input, this.#ruler);
  /** The part of a line that the wheel has turned beyond whole ones. */
  #wheelLines = 0;

  element = h(
    "section",
    { class: "terminal", tabindex: -1, "aria-label": "Terminal" },
    this.#grid,
    this.#back,
  );

  /** @param {AbortSignal} signal */
  constructor(signal) {
    const { element } = this;
    element.addEventListener("keydown", (event) => this.#press(event));
    element.addEventListener("wheel", (event) => this.#turn(event), { passive: false });
    element.addEventListener("click", () => this.#selection() || this.focus());
    element.addEventListener("paste", (event) => {
      event.preventDefault();
      this.#type(encodePaste(event.clipboardData?.getData("text/plain") ?? "", this.#frame.bracketedPaste));
    });
    this.#input.addEventListener(
      "input",
      (event) => /** @type {InputEvent} */ (event).isComposing || this.#flush(),
    );
    this.#input.addEventListener("compositionstart", () => this.#input.classList.add("composing"));
    this.#input.addEventListener("compositionend", () => this.#flush());
    // Out of the document it has no size, and the program keeps the one that it had.
    const observer = new ResizeObserver(
      () => element.isConnected && this.send({ op: "resize", ...this.size() }),
    );
    observer.observe(this.#grid);
    signal.addEventListener("abort", () => observer.disconnect());
  }

  /** How many cells fit. */
  size() {
    const cell = this.#ruler.getBoundingClientRect();
    const fit = (/** @type {number} */ cells) => Math.max(2, Math.min(500, Math.floor(cells) || 0));
    return {
      rows: fit(this.#grid.clientHeight / cell.height),
      cols: fit((100 * this.#grid.clientWidth) / cell.width),
    };
  }

  focus() {
    this.#input.focus({ preventScroll: true });
  }

  /** @param {Frame} frame */
  draw({ lines, ...frame }) {
    this.#frame = frame;
    const rows = this.#rows;
    while (rows.childElementCount < frame.rows) rows.append(h("div"));
    while (rows.childElementCount > frame.rows) rows.lastChild?.remove();
    for (const [row, spans] of lines) if (row < frame.rows) fill(rows.children[row], spans.map(drawSpan));
    this.#cursor.hidden = !frame.cursor;
    if (frame.cursor) {
      this.#grid.style.setProperty("--row", String(frame.cursor[0]));
      this.#grid.style.setProperty("--col", String(frame.cursor[1]));
    }
    this.#back.hidden = frame.scrolled === 0;
    this.#back.textContent = `Back to the end (${frame.scrolled})`;
  }

  /** The selected text, without the blanks that pad its rows. */
  #selection() {
    const selection = getSelection();
    return selection && this.#rows.contains(selection.anchorNode)
      ? selection.toString().replace(/ +$/gm, "")
      : "";
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const { key, shiftKey, ctrlKey, metaKey } = event;
    // Safari ends a composition before the key that ends it arrives, which then has code 229.
    if (event.isComposing || event.keyCode === 229 || event.target === this.#back) return;
    if (["Shift", "Control", "Alt", "Meta"].includes(key) || (shiftKey && key === "Tab")) return;
    event.stopPropagation();
    const selected = this.#selection();
    this.focus();
    if (isPaste(event)) return;
    const text = encodeKey(event, this.#frame.applicationCursor);
    const page = shiftKey && { PageUp: 1, PageDown: -1 }[key];
    if (selected && (ctrlKey || metaKey) && key.toLowerCase() === "c") void copyText(selected, "Selection");
    else if (page) this.#scrollTo(this.#frame.scrolled + page * (this.#frame.rows - 1));
    else if (text !== undefined) this.#type(text);
    else return;
    event.preventDefault();
  }

  /** Scrolls back or, as a full-screen program has no lines to go back to, moves its cursor. @param {WheelEvent} event */
  #turn(event) {
    if (event.ctrlKey) return;
    event.preventDefault();
    const unit = event.deltaMode === WheelEvent.DOM_DELTA_PIXEL ? this.#ruler.offsetHeight : 1;
    this.#wheelLines += event.deltaY / unit;
    const lines = Math.trunc(this.#wheelLines);
    this.#wheelLines -= lines;
    if (lines === 0) return;
    const arrow =
      encodeKey({ key: lines < 0 ? "ArrowUp" : "ArrowDown" }, this.#frame.applicationCursor) ?? "";
    if (this.#frame.alternate) this.#type(arrow.repeat(Math.abs(lines)));
    else this.#scrollTo(this.#frame.scrolled - lines);
  }

  /** @param {number} lines */
  #scrollTo(lines) {
    this.#frame.scrolled = Math.max(0, lines);
    this.send({ op: "scroll", lines: this.#frame.scrolled });
  }

  /** Sends what the text area has gathered. */
  #flush() {
    this.#type(this.#input.value.replaceAll("\n", "\r"));
    this.#input.value = "";
    this.#input.classList.remove("composing");
  }

  /** @param {string} text */
  #type(text) {
    if (text && this.#frame.scrolled > 0) this.#scrollTo(0);
    const characters = [...text];
    for (let start = 0; start < characters.length; start += INPUT_CHUNK) {
      this.send({ op: "input", text: characters.slice(start, start + INPUT_CHUNK).join("") });
    }
  }
}

/** @param {Span} span */
function drawSpan({ text, cells, fg, bg, inverse, ...looks }) {
  const ink = fg === undefined ? "var(--terminal-text)" : cellColor(fg);
  const ground = bg === undefined ? "var(--terminal-ground)" : cellColor(bg);
  const style = { width: `${cells}ch`, color: inverse ? ground : ink, background: inverse ? ink : ground };
  const classes = Object.entries(looks).flatMap(([name, isOn]) => (isOn ? [name] : []));
  return h("span", { class: classes.join(" ") || null, style }, text);
}
