/** @file How much of a capacity is used and how much is requested, in numbers and as a bar. */

import { h } from "../core/dom.js";
import { bytes, cores, percent } from "../core/format.js";
import { meter } from "./badge.js";

const UNITS = {
  cpu: { label: "CPU", format: cores, total: (/** @type {number} */ value) => `${cores(value)} cores` },
  memory: { label: "Memory", format: bytes, total: bytes },
};

/**
 * @param {"cpu" | "memory"} field
 * @param {{capacity: number, used?: number, requested?: number}} amounts what is not known is left out
 */
export function gauge(field, { capacity, used, requested }) {
  const { label, format, total } = UNITS[field];
  const share = (used ?? requested ?? 0) / capacity;
  const isKnown = capacity > 0 && (used ?? requested) !== undefined;
  const left =
    used === undefined ? requested !== undefined && `${format(requested)} requested` : `${format(used)} used`;
  return h(
    "div",
    "gauge",
    h("div", null, h("span", null, label), h("strong", null, isKnown ? percent(share) : "–")),
    capacity > 0 && meter(label, share, (requested ?? 0) / capacity),
    h(
      "div",
      "muted",
      h("span", null, left, capacity > 0 && `${left ? " of " : ""}${total(capacity)}`),
      used !== undefined && requested !== undefined && h("span", null, `${format(requested)} requested`),
    ),
  );
}
