/**
 * @file A YAML editor with line numbers. It is a plain text area with transparent letters, so that the
 * browser's own undo, search and input methods work, over a coloured copy of its text.
 */

import { ApiError, messageOf } from "../core/api.js";
import { h } from "../core/dom.js";
import { unknownField } from "../core/messages.js";

const INDENT = "  ";
const ENTRY = /^(\s*(?:- +)*)(?:("[^"]*"|'[^']*'|[^\s#"'[{].*?)(:)(?= |$))?(.*)$/s;
const LITERAL = /^\s*(-?\d[\d.]*|true|false|null|\{\}|\[\])\s*$/;

export class Editor {
  /** What each coloured line shows: its text, behind `|` if it is inside a block of text and ` ` otherwise. @type {string[]} */
  #drawn = [];
  #numbers = h("pre", { class: "editor-numbers", "aria-hidden": true });
  #colored = h("div", { class: "editor-colored", "aria-hidden": true });
  #input;
  /** After Escape, Tab moves the focus instead of indenting. */
  #letsTabLeave = false;

  /** @param {string} label @param {() => void} submit called on Ctrl+S and Ctrl+Enter */
  constructor(label, submit) {
    const props = {
      "aria-label": label,
      spellcheck: "false",
      autocapitalize: "off",
      autocorrect: "off",
      wrap: "off",
    };
    this.#input = h("textarea", { ...props, oninput: () => this.#draw() });
    this.#input.addEventListener("keydown", (event) => this.#press(event, submit));
    this.element = h(
      "div",
      "card editor",
      h("div", "editor-sheet", this.#numbers, h("div", "editor-text", this.#colored, this.#input)),
    );
    this.#draw();
  }

  get text() {
    return this.#input.value;
  }

  set text(text) {
    if (text === this.text) return;
    this.#input.value = text;
    this.#input.setSelectionRange(0, 0);
    this.#draw();
  }

  /** @param {boolean} isReadOnly */
  set readOnly(isReadOnly) {
    this.#input.readOnly = isReadOnly;
    this.element.classList.toggle("editing", !isReadOnly);
  }

  focus() {
    this.#input.focus({ preventScroll: true });
  }

  /** Marks the line or the unknown field that an error names, until the text changes. @param {unknown} error */
  pointOut(error) {
    const field = unknownField(messageOf(error));
    const keys = [...this.#colored.querySelectorAll(".yaml-key")].filter((key) => key.textContent === field);
    const number = error instanceof ApiError ? error.details?.line : undefined;
    const line = keys.length === 1 ? keys[0].parentElement : this.#colored.children[number - 1];
    line?.classList.add("faulty");
    line?.scrollIntoView({ block: "nearest" });
  }

  /** Colours the lines between the first and the last that differ. */
  #draw() {
    const [old, next] = [this.#drawn, markBlocks(this.text.split("\n"))];
    let [start, tail] = [0, 0];
    const shared = Math.min(old.length, next.length);
    while (start < shared && old[start] === next[start]) start++;
    while (start + tail < shared && old.at(-1 - tail) === next.at(-1 - tail)) tail++;
    const rows = this.#colored;
    for (const row of [...rows.children].slice(start, old.length - tail)) row.remove();
    const fresh = new DocumentFragment();
    for (const line of next.slice(start, next.length - tail)) fresh.append(drawLine(line));
    rows.insertBefore(fresh, rows.children[start] ?? null);
    rows.querySelector(".faulty")?.classList.remove("faulty");
    if (next.length !== old.length) this.#numbers.textContent = next.map((_, index) => index + 1).join("\n");
    this.#drawn = next;
    // Typing has scrolled the text area, which has only now grown to fit.
    this.#input.scrollTo(0, 0);
  }

  /** @param {KeyboardEvent} event @param {() => void} submit */
  #press(event, submit) {
    const { key, shiftKey, ctrlKey, metaKey } = event;
    if (this.#input.readOnly || event.isComposing || key === "Shift") return;
    const leaves = this.#letsTabLeave;
    this.#letsTabLeave = key === "Escape";
    const { value, selectionStart: from, selectionEnd: to } = this.#input;
    const lineStart = from === 0 ? 0 : value.lastIndexOf("\n", from - 1) + 1;
    if ((ctrlKey || metaKey) && (key === "s" || key === "Enter")) submit();
    else if (key === "Enter")
      insert(`\n${" ".repeat(/^ *(- )?/.exec(value.slice(lineStart, from))?.[0].length ?? 0)}`);
    else if (key !== "Tab" || leaves) return;
    else if (from === to && !shiftKey) insert(INDENT);
    else this.#indent(lineStart, from === to ? `${value}\n`.indexOf("\n", to) : to, shiftKey);
    event.preventDefault();
  }

  /** @param {number} from @param {number} to @param {boolean} outwards */
  #indent(from, to, outwards) {
    const lines = this.text.slice(from, to);
    const moved = outwards ? lines.replace(/^ {1,2}/gm, "") : lines.replace(/^(?=.)/gm, INDENT);
    this.#input.setSelectionRange(from, to);
    insert(moved);
    this.#input.setSelectionRange(from, from + moved.length);
  }
}

/** Types text. No newer interface than this one keeps the browser's undo. @param {string} text */
const insert = (text) => document.execCommand("insertText", false, text);

/** @param {string[]} lines */
function markBlocks(lines) {
  let blockIndent = Infinity;
  return lines.map((line) => {
    const indent = line.search(/\S|$/);
    if (indent > blockIndent || (indent === line.length && blockIndent < Infinity)) return `|${line}`;
    blockIndent = /[:-] [|>][-+\d]*$/.test(line)
      ? line.search(/[^\s-]/) - (line.includes(": ") ? 0 : 2)
      : Infinity;
    return ` ${line}`;
  });
}

/** @param {string} marked */
function drawLine(marked) {
  const line = marked.slice(1);
  if (marked[0] === "|") return h("div", null, line);
  const [, lead, key, colon, rest] = ENTRY.exec(line) ?? [];
  const comment = /["']/.test(rest) && !/^\s*#/.test(rest) ? "" : (/(^|\s)#.*/.exec(rest)?.[0] ?? "");
  const value = rest.slice(0, rest.length - comment.length);
  return h(
    "div",
    null,
    lead,
    key && h("span", "yaml-key", key),
    colon,
    LITERAL.test(value) ? h("span", "yaml-literal", value) : value,
    comment && h("span", "muted", comment),
  );
}
