/** @file Buttons. A link that should look like one takes the class `button`. */

import { h } from "../core/dom.js";
import { icon } from "../core/icons.js";

/** @import { IconName } from "../core/icons.js" */

/**
 * @param {string} label
 * @param {(event: MouseEvent) => unknown} onclick
 * @param {{icon?: IconName, kind?: "primary" | "danger" | "ghost", small?: boolean, disabled?: boolean, title?: string}} [options]
 */
export function button(label, onclick, { icon: name, kind, small, disabled, title } = {}) {
  const classes = ["button", kind, small && "small"].filter(Boolean).join(" ");
  const props = { type: "button", class: classes, "data-key": label, onclick, disabled, title };
  return h("button", props, name && icon(name), label);
}

/**
 * A button that shows only an icon; `label` is its tooltip and its name for screen readers.
 * @param {IconName} name
 * @param {string} label
 * @param {(event: MouseEvent) => unknown} onclick
 */
export function iconButton(name, label, onclick) {
  const props = { type: "button", class: "button ghost square", title: label, "aria-label": label };
  return h("button", { ...props, "data-key": label, onclick }, icon(name));
}
