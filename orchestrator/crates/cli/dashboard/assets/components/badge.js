/** @file Small marks: statuses, labels and meters. */

import { h } from "../core/dom.js";
import { percent } from "../core/format.js";
import { toneOf } from "../core/status.js";

/** @import { Tone } from "../core/status.js" */

/** A status on a tinted ground, for headings. @param {string} text @param {Tone} [tone] */
export const badge = (text, tone = toneOf(text)) => h("span", `badge tone-${tone}`, text);

/** A status behind a dot, for rows. @param {string} text @param {Tone} [tone] */
export const status = (text, tone = toneOf(text)) => h("span", `status tone-${tone}`, text);

/**
 * A label or another `key=value`, as a link if there is an address.
 * @param {string} text
 * @param {string} [href]
 */
export const chip = (text, href) => h(href ? "a" : "span", { class: "chip", href, title: text }, text);

/**
 * A bar that shows a share of a capacity, and turns amber and red as it fills.
 * @param {string} label for screen readers
 * @param {number} share from 0 to 1
 * @param {number} [reserved] a second share, drawn paler behind the first
 */
export function meter(label, share, reserved = 0) {
  const tone = share >= 0.95 ? "bad" : share >= 0.8 ? "warn" : "info";
  /** @param {string} name @param {number} value */
  const bar = (name, value) =>
    h("span", { class: name, style: { width: `${(Math.min(value || 0, 1) * 100).toFixed(1)}%` } });
  const props = {
    class: `meter tone-${tone}`,
    role: "img",
    "aria-label": `${label}: ${percent(share || 0)}`,
  };
  return h("span", props, bar("meter-reserved", reserved), bar("meter-used", share));
}
