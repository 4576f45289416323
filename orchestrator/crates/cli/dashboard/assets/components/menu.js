/** @file Menus that drop from a button. */

import { h } from "../core/dom.js";
import { icon } from "../core/icons.js";

/**
 * @typedef {object} MenuItem
 * @property {string} label
 * @property {() => unknown} run
 * @property {import("../core/icons.js").IconName} [icon]
 * @property {boolean} [danger]
 * @property {boolean} [checked] makes it a checkbox, which leaves the menu open
 */

const GAP = 6;

/**
 * Opens a menu at `anchor`. Arrow keys move in it; Escape and a click elsewhere close it.
 * @param {EventTarget | null} anchor usually `event.currentTarget`
 * @param {(MenuItem | "separator")[]} items
 */
export function openMenu(anchor, items) {
  if (!(anchor instanceof HTMLElement)) return;
  const close = () => {
    menu.hidePopover();
    anchor.focus();
  };
  const entries = items.map((item) => (item === "separator" ? h("hr") : entry(item, close)));
  const menu = h("div", { class: "menu", role: "menu", popover: "auto" }, entries);
  menu.addEventListener("toggle", () => menu.matches(":popover-open") || menu.remove());
  menu.addEventListener("keydown", (event) => {
    event.stopPropagation();
    const buttons = [...menu.querySelectorAll("button")];
    const index = buttons.findIndex((it) => it === document.activeElement);
    const next = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: -1 }[event.key];
    if (next !== undefined) buttons.at(next % buttons.length)?.focus();
    else if (event.key === "Tab" || event.key === "Escape") close();
    else return;
    event.preventDefault();
  });
  (anchor.closest("dialog, main, nav, header") ?? document.body).append(menu);
  menu.showPopover();
  place(menu, anchor.getBoundingClientRect());
  menu.querySelector("button")?.focus();
}

/** @param {MenuItem} item @param {() => void} close */
function entry({ label, run, icon: name, danger, checked }, close) {
  const isCheckbox = checked !== undefined;
  const onclick = () => {
    if (isCheckbox) element.ariaChecked = String(element.ariaChecked !== "true");
    else close();
    run();
  };
  const role = isCheckbox ? "menuitemcheckbox" : "menuitem";
  const props = { type: "button", class: danger && "danger", role, "aria-checked": checked, onclick };
  const element = h("button", props, isCheckbox ? icon("check") : name && icon(name), label);
  return element;
}

/** Below the anchor if it fits, else above, and always on screen. @param {HTMLElement} menu @param {DOMRect} anchor */
function place(menu, anchor) {
  const { offsetWidth: width, offsetHeight: height } = menu;
  const left = anchor.left + width + GAP < innerWidth ? anchor.left : anchor.right - width;
  const top =
    anchor.bottom + height + 2 * GAP < innerHeight ? anchor.bottom + GAP : anchor.top - height - GAP;
  menu.style.left = `${Math.max(GAP, left)}px`;
  menu.style.top = `${Math.max(GAP, top)}px`;
}
