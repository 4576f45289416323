/** @file What a page or a card shows instead of its content: nothing there, not there yet, or failed. */

import { codeOf, messageOf } from "../core/api.js";
import { h } from "../core/dom.js";
import { icon } from "../core/icons.js";
import { hrefWith } from "../core/router.js";
import { button } from "./button.js";

/** @import { Child } from "../core/dom.js" */
/** @import { IconName } from "../core/icons.js" */
/** @import { Tone } from "../core/status.js" */

/**
 * @param {string} title
 * @param {Child} [hint] what to do about it
 * @param {{icon?: IconName, tone?: Tone, action?: Child}} [options]
 */
export function emptyState(title, hint, { icon: name = "empty", tone = "neutral", action } = {}) {
  const mark = h("span", "state-icon", icon(name));
  return h(
    "div",
    `state tone-${tone}`,
    mark,
    h("p", "state-title", title),
    hint && h("p", "state-hint", hint),
    action,
  );
}

/** Grey lines, which appear only if loading takes a while. @param {number} [lines] */
export function loadingState(lines = 4) {
  const bars = Array.from({ length: lines }, () => h("span"));
  return h("div", { class: "skeleton", role: "status", "aria-label": "Loading" }, bars);
}

/**
 * Explains a failed request by its status, with the server's own message.
 * @param {unknown} error
 * @param {() => unknown} [retry]
 */
export function errorState(error, retry) {
  const message = messageOf(error);
  const action = retry && button("Try again", retry, { icon: "restart" });
  switch (codeOf(error)) {
    case 403:
      return emptyState("You do not have access", message, { icon: "lock" });
    case 404:
      return emptyState("Not found", message, { icon: "search" });
    case 410: {
      const live = h("a", { class: "button", href: hrefWith({ at: null }) }, "Back to live");
      return emptyState("That time is no longer kept", message, { icon: "history", action: live });
    }
    case 0:
    case 502:
    case 503:
      return emptyState("No connection", message, { icon: "warning", tone: "warn", action });
    default:
      return emptyState("The request failed", message, { icon: "error", tone: "bad", action });
  }
}

/** @type {Record<Tone, IconName>} */
const NOTICE_ICONS = { ok: "ok", warn: "warning", bad: "error", info: "info", neutral: "info" };

/** A tinted line beside other content. @param {Tone} tone @param {Child[]} children */
export function notice(tone, ...children) {
  return h("div", `notice tone-${tone}`, icon(NOTICE_ICONS[tone]), h("div", null, ...children));
}
