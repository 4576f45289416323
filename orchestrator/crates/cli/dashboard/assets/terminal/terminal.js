/** @file A shell in one of several containers, as `kubectl exec -it` opens it. */

import { button } from "../components/button.js";
import { fill, h, loadStyles } from "../core/dom.js";
import { setQuery } from "../core/router.js";
import { Session } from "./session.js";

/** @import { Target } from "./session.js" */

await loadStyles(import.meta.resolve("./terminal.css"));

/** Bash if the image has it. A terminal type that every image knows lets `vi` and `top` draw. */
const SHELL = ["sh", "-c", "export TERM=xterm; command -v bash >/dev/null && exec bash; exec sh"];

/** At most one for each container of the page, the one shown last at the end. @type {Session[]} */
let sessions = [];

/**
 * Fills `panel` with a terminal: the one that still runs, or a new one. The address may choose the
 * container, but never the command: a link must not run anything but a shell.
 * @param {HTMLElement} panel
 * @param {import("../core/router.js").View} view
 * @param {Target[]} running the first is the default
 */
export function showTerminal(panel, { pageSignal, query }, running) {
  const live = sessions.filter((session) => session.isLive).map((session) => session.target);
  // A pod that is being deleted is no longer offered, but its session may still run.
  const targets = [...running, ...live.filter((one) => !running.some((other) => isSame(one, other)))];
  const isAsked = (/** @type {Target} */ { pod, container }) =>
    pod === (query.get("pod") ?? pod) && container === (query.get("container") ?? container);
  const hasManyPods = targets.some(({ pod }) => pod !== targets[0].pod);
  const options = targets.map(({ pod, container }) =>
    h("option", null, hasManyPods ? `${pod} / ${container}` : container),
  );
  const choice = h("select", { class: "input", "aria-label": "Container", onchange: choose }, options);
  const first = live.findLast(isAsked) ?? targets.find(isAsked) ?? targets[0];
  choice.selectedIndex = targets.findIndex((target) => isSame(target, first));
  const command = h("input", {
    class: "input mono",
    "aria-label": "Command",
    placeholder: "Another command",
    spellcheck: "false",
  });
  const start = button("New session", restart, { icon: "play" });
  const hint = h(
    "span",
    { id: "terminal-hint", class: "muted" },
    h("kbd", null, "Shift"),
    " ",
    h("kbd", null, "Tab"),
    " leaves the terminal",
  );
  const onsubmit = (/** @type {Event} */ event) => (event.preventDefault(), restart());
  const controls = [choice, command, start, h("span", "spacer"), hint];
  const toolbar = h("form", { class: "toolbar", onsubmit }, controls);
  const chosen = () => sessions.find((it) => it.isLive && isSame(it.target, targets[choice.selectedIndex]));
  show();

  function choose() {
    const { pod, container } = targets[choice.selectedIndex];
    setQuery({ pod: hasManyPods && pod, container });
    show();
  }

  function restart() {
    chosen()?.end();
    show();
  }

  function show() {
    const words = wordsOf(command.value);
    const session =
      chosen() ?? new Session(targets[choice.selectedIndex], words.length ? words : SHELL, pageSignal);
    sessions = [...sessions.filter((other) => other.isLive && other !== session), session];
    fill(panel, toolbar, session.outcome, session.screen.element);
    requestAnimationFrame(() => session.screen.focus());
  }
}

/** @param {Target} one @param {Target} other */
const isSame = (one, other) => one.pod === other.pod && one.container === other.container;

/** Splits a command at blanks, except within quotes. @param {string} text */
function wordsOf(text) {
  const words = text.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? [];
  return words.map((word) => word.replace(/"([^"]*)"|'([^']*)'/g, "$1$2"));
}
