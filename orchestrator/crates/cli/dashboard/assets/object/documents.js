/** @file YAML and diffs, which the dashboard's server makes and reads as kubectl does. */

import { request } from "../core/api.js";
import { h } from "../core/dom.js";

/** The name under which the cluster records the dashboard's writes. */
export const FIELD_MANAGER = "orchestrator-dashboard";

/** @param {unknown} value */
export const toYaml = async (value) => (await request("/-/yaml", { body: value })).text();

/** @param {string} text @returns {Promise<any[]>} */
export async function parseYaml(text) {
  return (await (await request("/-/parse", { body: text, contentType: "application/yaml" })).json())
    .documents;
}

/** @typedef {{op: " " | "-" | "+", old?: number, new?: number, text: string}} DiffLine */

/**
 * The diff of two values as YAML, or null if they are the same.
 * @param {unknown} before
 * @param {unknown} after
 * @param {{masked?: boolean}} [options] `masked` hides a Secret's values
 */
export async function drawDiff(before, after, { masked } = {}) {
  const { hunks } = await (await request("/-/diff", { body: { before, after, masked } })).json();
  return hunks.length > 0 ? drawHunks(hunks) : null;
}

/** @param {{lines: DiffLine[]}[]} hunks */
export function drawHunks(hunks) {
  /** @param {DiffLine} line */
  const drawLine = ({ op, old, new: now, text }) =>
    h(
      "div",
      `diff-line tone-${{ " ": "neutral", "-": "bad", "+": "ok" }[op]}`,
      h("span", null, old),
      h("span", null, now),
      h("span", null, op),
      h("span", null, text.replace(/\n$/, "")),
    );
  return h(
    "div",
    { class: "diff", role: "group", "aria-label": "Changes", tabindex: 0 },
    hunks.map(({ lines }) => h("div", "diff-hunk", lines.map(drawLine))),
  );
}
