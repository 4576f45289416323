/** @file Short messages about what an action did. */

import { h } from "../core/dom.js";
import { icon } from "../core/icons.js";

const MAX_SHOWN = 3;

/**
 * @param {string} text
 * @param {"ok" | "bad"} [tone] a failure stays longer
 */
export function toast(text, tone = "ok") {
  const region = document.getElementById("toasts");
  const message = h("div", `toast tone-${tone}`, icon(tone === "ok" ? "ok" : "error"), h("span", null, text));
  region?.append(message);
  if (region && region.childElementCount > MAX_SHOWN) region.firstElementChild?.remove();
  setTimeout(() => message.remove(), tone === "ok" ? 4000 : 10_000);
}

/**
 * Copies text to the clipboard and says so.
 * @param {string} text
 * @param {string} what such as "Link"
 */
export async function copyText(text, what) {
  try {
    await navigator.clipboard.writeText(text);
    toast(`${what} copied`);
  } catch {
    toast("The browser allows copying only on HTTPS and localhost.", "bad");
  }
}
