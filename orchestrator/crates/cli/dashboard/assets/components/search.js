/** @file The field that filters a page. Its text is the parameter `q` of the address. */

import { h } from "../core/dom.js";
import { icon } from "../core/icons.js";
import { setQuery } from "../core/router.js";
import { debounce } from "../core/timers.js";

/**
 * @param {import("../core/router.js").View} view
 * @param {{label: string, placeholder: string}} texts
 * @param {(text: string) => void} onChange
 */
export function searchField(view, { label, placeholder }, onChange) {
  // Safari refuses more than 100 changes of the address in 10 seconds.
  const record = debounce(150, view.signal, () => setQuery({ q: input.value }));
  const input = h("input", {
    type: "search",
    value: view.query.get("q") ?? "",
    placeholder,
    spellcheck: "false",
    autocomplete: "off",
    "aria-label": label,
    oninput() {
      record();
      onChange(input.value);
    },
    onblur: () => view.signal.aborted || setQuery({ q: input.value }),
    onkeydown: (/** @type {KeyboardEvent} */ event) => event.key === "Escape" && !input.value && input.blur(),
  });
  const clear = () => {
    input.value = "";
    input.dispatchEvent(new Event("input"));
  };
  return {
    element: h("label", "search page-search", icon("search"), input, h("kbd", null, "/")),
    input,
    clear,
  };
}
