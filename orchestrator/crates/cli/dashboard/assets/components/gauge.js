/** @file How much of a capacity is used and how much is requested, in numbers and as a bar. */

import { h } from "../core/dom.js";
import { bytes, cores, percent } from "../core/format.js";
import { meter } from "./badge.js";

/** @import { Child } from "../core/dom.js" */

const UNITS = {
  cpu: { label: "CPU", format: cores, total: (/** @type {number} */ value) => `${cores(value)} cores` },
  memory: { label: "Memory", format: bytes, total: bytes },
};

/**
 * @param {"cpu" | "memory"} field
 * @param {{capacity: number, used?: number, requested?: number}} amounts the capacity is 0 if not known
 */
export function gauge(field, { capacity, used, requested }) {
  const { label, format, total } = UNITS[field];
  const amount = used ?? requested;
  const verb = used === undefined ? "requested" : "used";
  const besides =
    used !== undefined && requested !== undefined && h("span", null, `${format(requested)} requested`);
  /** @param {string} headline @param {Child} bar @param {string} detail */
  const draw = (headline, bar, detail) =>
    h(
      "div",
      "gauge",
      h("div", null, h("span", null, label), h("strong", null, headline)),
      bar,
      h("div", "muted", h("span", null, detail), besides),
    );
  if (amount === undefined) return draw("–", null, total(capacity));
  if (capacity === 0) return draw(format(amount), null, verb);
  const bar = meter(label, amount / capacity, (requested ?? 0) / capacity);
  return draw(percent(amount / capacity), bar, `${format(amount)} ${verb} of ${total(capacity)}`);
}
