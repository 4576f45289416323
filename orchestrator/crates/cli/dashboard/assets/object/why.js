/** @file The card with the text of `orchestrator why`, for a pod that waits or a route that does not serve. */

import { messageOf, request } from "../core/api.js";
import { h } from "../core/dom.js";
import { conditionOf } from "../core/status.js";
import { every } from "../core/timers.js";
import { ROUTING } from "./kinds.js";
import { card } from "./parts.js";

/** @import { Known } from "./subject.js" */

const CHECK_MS = 1000;
/** The text also rests on nodes, claims, Services and Secrets, which this page does not watch. */
const REFRESH_MS = 30_000;

/**
 * Keeps the text current, and returns the function that draws the card.
 * @param {Known} subject
 * @param {() => number} countEvents
 * @param {() => void} onChange
 */
export function followWhy(subject, countEvents, onChange) {
  const { resource, namespace, name, signal } = subject.view;
  const isRouting = ROUTING.includes(resource.id);
  let text = "";
  let asked = { version: "", at: 0 };

  function mayWait() {
    const { object, isLive } = subject;
    if (isRouting) return isLive;
    return isLive && (!!object.metadata.deletionTimestamp || conditionOf(object, "Ready")?.status !== "True");
  }

  async function refresh() {
    const version = `${subject.object.metadata.resourceVersion} ${countEvents()}`;
    if (version === asked.version && Date.now() - asked.at < REFRESH_MS) return;
    asked = { version, at: Date.now() };
    text = mayWait() ? await ask().catch((error) => `No answer: ${messageOf(error)}`) : "";
    onChange();
  }

  /** @returns {Promise<string>} */
  async function ask() {
    const body = isRouting ? { object: subject.object } : { namespace, name };
    const answer = await (await request("/-/why", { body, signal })).json();
    return answer.waits ? answer.text.trimEnd() : "";
  }

  const title = isRouting ? "What is wrong" : "Why it waits";
  if (isRouting || resource.id === "pods") void every(CHECK_MS, signal, refresh);
  return () => (text && mayWait() ? card(title, h("div", "card-body", h("pre", "code", text))) : null);
}
