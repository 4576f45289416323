/** @file A shell in one of several containers, as `kubectl exec -it` opens it. */

import { button } from "../components/button.js";
import { notice } from "../components/states.js";
import { ApiError, messageOf } from "../core/api.js";
import { fill, h, loadStyles } from "../core/dom.js";
import { isProgramMissing } from "../core/messages.js";
import { guardLeaving, setQuery } from "../core/router.js";
import { openChannel } from "../core/socket.js";
import { Screen } from "./screen.js";

await loadStyles(import.meta.resolve("./terminal.css"));

/** @typedef {{namespace: string, pod: string, container: string}} Target */

/** Bash if the image has it. A terminal type that every image knows lets `vi` and `top` draw. */
const SHELL = ["sh", "-c", "export TERM=xterm; command -v bash >/dev/null && exec bash; exec sh"];

/**
 * Fills `panel` with a terminal and connects it. The address may choose the container, but never the
 * command: a link must not run anything but a shell.
 * @param {HTMLElement} panel
 * @param {import("../core/router.js").View} view
 * @param {Target[]} targets the first is the default
 */
export function showTerminal(panel, { signal, query }, targets) {
  const isAsked = (/** @type {Target} */ { pod, container }) =>
    pod === (query.get("pod") ?? pod) && container === (query.get("container") ?? container);
  const hasManyPods = targets.some(({ pod }) => pod !== targets[0].pod);
  const options = targets.map(({ pod, container }) =>
    h("option", null, hasManyPods ? `${pod} / ${container}` : container),
  );
  const choice = h("select", { class: "input", "aria-label": "Container", onchange: choose }, options);
  choice.selectedIndex = Math.max(0, targets.findIndex(isAsked));
  const command = h("input", {
    class: "input mono",
    "aria-label": "Command",
    placeholder: "Another command",
    spellcheck: "false",
  });
  const start = button("New session", connect, { icon: "play" });
  const hint = h(
    "span",
    { id: "terminal-hint", class: "muted" },
    h("kbd", null, "Shift"),
    " ",
    h("kbd", null, "Tab"),
    " leaves the terminal",
  );
  const onsubmit = (/** @type {Event} */ event) => (event.preventDefault(), connect());
  const outcome = h("div", { class: "terminal-outcome", role: "status" });
  const screen = new Screen(signal);
  let session = new AbortController();
  fill(
    panel,
    h("form", { class: "toolbar", onsubmit }, choice, command, start, h("span", "spacer"), hint),
    outcome,
    screen.element,
  );
  guardLeaving(signal, () => screen.isFullScreen && !outcome.hasChildNodes());
  // The panel has its size by the next frame.
  requestAnimationFrame(connect);

  function choose() {
    const { pod, container } = targets[choice.selectedIndex];
    setQuery({ pod: hasManyPods && pod, container });
    void connect();
  }

  async function connect() {
    session.abort();
    session = new AbortController();
    const ending = AbortSignal.any([signal, session.signal]);
    const words = wordsOf(command.value);
    const opening = {
      op: "terminal",
      ...targets[choice.selectedIndex],
      command: words.length ? words : SHELL,
      ...screen.size(),
    };
    const channel = openChannel(opening, ending, (message) => message.screen && screen.draw(message.screen));
    screen.send = channel.send;
    screen.clear();
    screen.focus();
    fill(outcome);
    const result = await channel.ended.then(() => notice("neutral", "The session has ended."), explain);
    if (!ending.aborted) fill(outcome, result);
  }
}

/** @param {unknown} error */
function explain(error) {
  const message = messageOf(error);
  if (error instanceof ApiError && error.reason === "NonZeroExitCode")
    return notice("neutral", `The session has ended: ${message}`);
  const remedy = "\nName a program of the image above, or add a container with a shell by kubectl debug.";
  return notice("bad", message, isProgramMissing(message) && remedy);
}

/** Splits a command at blanks, except within quotes. @param {string} text */
function wordsOf(text) {
  const words = text.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? [];
  return words.map((word) => word.replace(/"([^"]*)"|'([^']*)'/g, "$1$2"));
}
