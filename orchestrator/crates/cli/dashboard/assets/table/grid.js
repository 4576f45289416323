/**
 * @file A table of any length that has only its visible rows in the document.
 *
 * All rows have one height, so the scroll position says which are visible. The keys j and k move the
 * focus from row to row; a control in the focused row answers to the key in its `aria-keyshortcuts`.
 * The key x selects the focused row, X a range, * all rows, and Escape none.
 */

import { h, patch } from "../core/dom.js";
import { icon } from "../core/icons.js";
import { isShortcut } from "../core/keys.js";

/** @import { Child } from "../core/dom.js" */
/** @import { KubeObject } from "../core/paths.js" */
/** @import { Column } from "./columns.js" */
/** @import { SortedRows } from "./rows.js" */
/** @import { Selection } from "./selection.js" */

/** In pixels, as in table.css. A row with a detail has one more line, and on a phone two. */
const ROW_HEIGHTS = { plain: 36, detailed: 56, narrow: 74 };
const CHECKBOX_WIDTH = 30;
const CELL_PADDING = 20;
const LINK_WIDTH = 28;
/** Rows drawn beyond each edge, for the frames in which the browser scrolls ahead of the script. */
const OVERSCAN = 8;
/** Long cells shrink to the first width before the table scrolls sideways, and ask for at most the second. */
const SHRINK_TO = { name: 200, other: 130 };
const MAX_WIDTH = 640;

/**
 * @typedef {object} Content
 * @property {Column[]} columns
 * @property {Column} [detail] shown on a line of its own, below the columns
 * @property {Selection | null} selection
 * @property {{id: string, descending: boolean}} sort
 * @property {number} now
 * @property {number} linkCount
 * @property {(column: Column, item: KubeObject, text: string) => Child} drawCell
 * @property {(item: KubeObject) => Child} drawLinks
 */

export class Grid {
  #head = h("div", { class: "grid-head", role: "rowgroup" });
  #body = h("div", { class: "grid-body", role: "rowgroup" });
  /** The widest text seen in each column. Columns never narrow, so they are still under churn. @type {Map<string, number>} */
  #widths = new Map();
  /** What each row in the document shows, by UID. @type {Map<string, string>} */
  #drawn = new Map();
  #ruler = /** @type {CanvasRenderingContext2D} */ (h("canvas").getContext("2d"));
  /** @type {Content | null} */
  #content = null;
  #sorted;
  #onSort;

  /**
   * @param {{label: string, sorted: SortedRows, signal: AbortSignal, onSort: (column: Column) => void}} options
   */
  constructor({ label, sorted, signal, onSort }) {
    this.#sorted = sorted;
    this.#onSort = onSort;
    this.#ruler.font = `500 13px ${getComputedStyle(document.body).fontFamily}`;
    this.element = h("div", { class: "grid", role: "table", "aria-label": label }, this.#head, this.#body);
    this.element.addEventListener("scroll", () => this.#drawRows());
    this.#body.addEventListener("click", openRow);
    document.addEventListener("keydown", (event) => this.#onKey(event), { signal });
    addEventListener("resize", () => this.#drawRows(), { signal });
  }

  /** @param {Content} content */
  draw(content) {
    this.#content = content;
    const headers = content.columns.map((column) => this.#header(column, content.sort));
    const links = h(
      "div",
      { class: "grid-links", role: "columnheader" },
      h("span", "visually-hidden", "Actions"),
    );
    const { selection, detail } = content;
    const all =
      selection &&
      h(
        "div",
        { class: "grid-select", role: "columnheader" },
        h("span", "visually-hidden", "Selected"),
        selection.headBox(),
      );
    const more = detail && h("div", { class: "visually-hidden", role: "columnheader" }, detail.title);
    patch(
      this.#head,
      h("div", { role: "row", "aria-rowindex": 1 }, all, headers, more, content.linkCount > 0 && links),
    );
    this.#drawRows();
  }

  get #rowHeight() {
    if (!this.#content?.detail) return ROW_HEIGHTS.plain;
    return innerWidth < 600 ? ROW_HEIGHTS.narrow : ROW_HEIGHTS.detailed;
  }

  /** Scrolls to a row and gives it the focus. @param {number} index */
  focusRow(index) {
    const row = this.#sorted.rows[index];
    if (!row) return;
    const { scrollTop, clientHeight } = this.element;
    const lowest = (index + 2) * this.#rowHeight - clientHeight;
    this.element.scrollTop = Math.min(index * this.#rowHeight, Math.max(scrollTop, lowest));
    this.#drawRows();
    const element = [...this.#body.children].find((it) => it.getAttribute("data-key") === row.uid);
    mainLink(element)?.focus({ preventScroll: true });
  }

  /** @param {Column} column @param {Content["sort"]} sort */
  #header(column, { id, descending }) {
    const isSorted = column.id === id;
    const props = { type: "button", "data-key": column.id, onclick: () => this.#onSort(column) };
    const arrow = isSorted && icon(descending ? "arrowDown" : "arrowUp");
    const order = isSorted ? (descending ? "descending" : "ascending") : null;
    const cell = { class: `grid-${column.role}-cell`, role: "columnheader", "aria-sort": order };
    return h("div", { ...cell, title: column.description }, h("button", props, column.title, arrow));
  }

  #drawRows() {
    const content = this.#content;
    if (!content) return;
    const { rows } = this.#sorted;
    this.element.ariaRowCount = String(rows.length + 1);
    this.element.style.setProperty("--row", `${this.#rowHeight}px`);
    this.#body.style.height = `${rows.length * this.#rowHeight}px`;
    const first = Math.max(0, Math.floor(this.element.scrollTop / this.#rowHeight) - OVERSCAN);
    const visible = rows.slice(first, first + Math.ceil(innerHeight / this.#rowHeight) + 2 * OVERSCAN);
    this.#body.style.paddingTop = `${first * this.#rowHeight}px`;
    const present = new Map([...this.#body.children].map((it) => [it.getAttribute("data-key"), it]));
    const drawn = this.#drawn;
    this.#drawn = new Map();
    const elements = visible.map(({ uid, item }, index) => {
      // Most rows look as they did, and keep their element. Links depend on the address.
      const texts = content.columns.map((column) => column.id + column.text(item, content.now));
      const state = [content.linkCount, content.detail?.id, content.selection?.has(uid)];
      const look = [location.search, ...state, item.metadata.resourceVersion, ...texts].join("\n");
      this.#drawn.set(uid, look);
      const element = (drawn.get(uid) === look && present.get(uid)) || this.#row(content, uid, item);
      element.ariaRowIndex = String(first + index + 2);
      return element;
    });
    patch(this.#body, elements);
    this.#sizeColumns(content);
  }

  /** @param {Content} content @param {string} uid @param {KubeObject} item */
  #row(content, uid, item) {
    const cells = content.columns.map((column) => this.#cell(content, column, item));
    const links =
      content.linkCount > 0 && h("div", { class: "grid-links", role: "cell" }, content.drawLinks(item));
    const { selection, detail } = content;
    const box =
      selection &&
      h("div", { class: "grid-select", role: "cell" }, selection.rowBox(uid, item.metadata.name));
    const text = detail?.text(item, content.now);
    const more = detail && h("div", { class: "grid-detail", role: "cell", title: text }, text);
    return h("div", { role: "row", "data-key": uid }, box, cells, more, links);
  }

  /** @param {Content} content @param {Column} column @param {KubeObject} item */
  #cell({ now, drawCell }, column, item) {
    const text = column.text(item, now);
    const width = this.#ruler.measureText(text).width + (/status|ready/.test(column.role) ? 18 : 4);
    if (width > (this.#widths.get(column.id) ?? 0)) this.#widths.set(column.id, width);
    const title = width > SHRINK_TO.other - CELL_PADDING ? text : null;
    return h("div", { class: `grid-${column.role}-cell`, role: "cell", title }, drawCell(column, item, text));
  }

  /** @param {Content} content */
  #sizeColumns({ columns, linkCount, selection }) {
    const tracks = columns.map(({ id, title, role }) => {
      const header = this.#ruler.measureText(title).width + 10 + CELL_PADDING;
      const wanted = Math.min(Math.max((this.#widths.get(id) ?? 0) + CELL_PADDING, header), MAX_WIDTH);
      const floor = ["name", "object", "status"].includes(role) ? SHRINK_TO.name : SHRINK_TO.other;
      return { least: Math.ceil(Math.max(header, Math.min(wanted, floor))), share: Math.ceil(wanted) };
    });
    if (selection) tracks.unshift({ least: CHECKBOX_WIDTH, share: 0 });
    if (linkCount > 0) tracks.push({ least: linkCount * LINK_WIDTH + 12, share: 0 });
    const template = tracks.map(({ least, share }) => `minmax(${least}px, ${share}fr)`).join(" ");
    this.element.style.setProperty("--columns", template);
    this.element.style.setProperty("--least", `${tracks.reduce((sum, it) => sum + it.least, 0)}px`);
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    if (!isShortcut(event)) return;
    const row = document.activeElement?.closest(".grid-body > *");
    const index = this.#sorted.indexOf(row?.getAttribute("data-key") ?? "");
    const last = this.#sorted.rows.length - 1;
    const inRow = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: last }[event.key];
    const next = { j: index + 1, k: index - 1 }[event.key] ?? (row ? inRow : undefined);
    const link = [...(row?.querySelectorAll(".button") ?? [])].find(
      (it) => it.ariaKeyShortcuts === event.key,
    );
    const selection = this.#content?.selection;
    if (next !== undefined) this.focusRow(row ? next : Math.ceil(this.element.scrollTop / this.#rowHeight));
    else if (link instanceof HTMLElement) link.click();
    else if (selection && row && /^x$/i.test(event.key))
      selection.toggle(this.#sorted.rows[index].uid, event.shiftKey);
    else if (selection && event.key === "*") selection.toggleAll();
    else if (selection && event.key === "Escape") return selection.clear();
    else return;
    event.preventDefault();
  }
}

/** @param {Element | null | undefined} row @returns {HTMLElement | null | undefined} */
const mainLink = (row) => row?.querySelector(".grid-name");

/** A click anywhere in a row opens it, unless it selected text. @param {MouseEvent} event */
function openRow({ target }) {
  if (!(target instanceof Element) || target.closest("a, button, .grid-select") || getSelection()?.toString())
    return;
  mainLink(target.closest("[role=row]"))?.click();
}
