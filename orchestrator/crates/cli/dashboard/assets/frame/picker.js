/** @file A dialog to choose by typing: the command palette and the list of namespaces. */

import { showModal } from "../components/dialog.js";
import { fill, h } from "../core/dom.js";
import { icon } from "../core/icons.js";
import { rank } from "./rank.js";

/**
 * @typedef {object} Choice
 * @property {string} label
 * @property {import("../core/icons.js").IconName} icon
 * @property {() => unknown} run
 * @property {string} [detail]
 * @property {string[]} [aliases]
 */

const MAX_SHOWN = 50;

/**
 * Opens a picker, and returns a function that adds choices that arrive later.
 * @param {object} options
 * @param {string} options.title
 * @param {string} options.placeholder
 * @param {Choice[]} options.choices
 * @param {(text: string) => Choice[]} options.fallbacks choices made of the text itself, shown last
 */
export function openPicker({ title, placeholder, choices, fallbacks }) {
  /** @type {Choice[]} */
  let shown = [];
  let active = 0;
  const list = h("div", { id: "choices", role: "listbox", "aria-label": title, tabindex: 0 });
  const combobox = {
    role: "combobox",
    "aria-controls": "choices",
    "aria-expanded": true,
    "aria-label": title,
  };
  const input = h("input", { ...combobox, placeholder, spellcheck: "false", autocomplete: "off" });
  const field = h("div", "picker-field", icon("search"), input, h("kbd", null, "Esc"));
  const dialog = h("dialog", { class: "dialog picker", "aria-label": title }, field, list);

  /** @param {Choice | undefined} choice */
  function choose(choice) {
    if (!choice) return;
    dialog.close();
    // The close event comes later. Until then the hidden input could keep the focus and swallow keys.
    dialog.remove();
    choice.run();
  }

  /** @param {number} index */
  function activate(index) {
    active = (index + shown.length) % shown.length || 0;
    [...list.children].forEach((option, at) => (option.ariaSelected = String(at === active)));
    list.children[active]?.scrollIntoView({ block: "nearest" });
    input.setAttribute("aria-activedescendant", list.children[active]?.id ?? "");
  }

  /** @param {Choice} [keep] stays the active one */
  function draw(keep) {
    const text = input.value.trim();
    shown = [...rank(choices, text).slice(0, MAX_SHOWN), ...(text ? fallbacks(text) : [])];
    const options = shown.map((choice, index) => {
      const events = { onclick: () => choose(choice), onpointermove: () => activate(index) };
      const parts = [
        icon(choice.icon),
        h("span", "truncate", choice.label),
        h("span", "muted", choice.detail),
      ];
      return h("div", { id: `choice-${index}`, role: "option", ...events }, parts);
    });
    fill(list, options);
    activate(keep ? Math.max(0, shown.indexOf(keep)) : 0);
  }

  input.addEventListener("input", () => draw());
  dialog.addEventListener("click", (event) => event.target === dialog && dialog.close());
  dialog.addEventListener("keydown", (event) => {
    if (event.key === "ArrowDown") activate(active + 1);
    else if (event.key === "ArrowUp") activate(active - 1);
    else if (event.key === "Enter" && !event.isComposing) choose(shown[active]);
    else return;
    event.preventDefault();
  });
  showModal(dialog);
  draw();
  return (/** @type {Choice[]} */ more) => {
    choices = [...choices, ...more];
    if (dialog.open) draw(active > 0 ? shown[active] : undefined);
  };
}
