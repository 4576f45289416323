/** @file The keys that work on every page, and the sheet that lists them. */

import { openDialog } from "../components/dialog.js";
import { h } from "../core/dom.js";
import { isShortcut } from "../core/keys.js";
import { href, navigate } from "../core/router.js";

export const COMMAND_KEY = /Mac|iPhone|iPad/.test(navigator.userAgent) ? "⌘" : "Ctrl";

/** The second key after `g`. @type {Record<string, [label: string, path: string]>} */
const DESTINATIONS = {
  o: ["Overview", "/"],
  n: ["Nodes", "/nodes"],
  l: ["Logs", "/logs"],
  e: ["Events", "/resources/events"],
  p: ["Pods", "/resources/pods"],
  d: ["Deployments", "/resources/deployments.apps"],
  s: ["Services", "/resources/services"],
};
const CHORD_MS = 1500;

/** @type {Record<string, string[][]>} */
const SHEET = {
  Everywhere: [
    ["Go to anything", `${COMMAND_KEY} K`],
    ["Search this page", "/"],
    ["Switch namespace", "n"],
    ["Switch cluster", "c"],
    ["Time slider", "t"],
    ["Back to live", "Shift T"],
    ["This sheet", "?"],
  ],
  "Go to": Object.entries(DESTINATIONS).map(([key, [label]]) => [label, `g ${key}`]),
  Tables: [
    ["Next row", "j"],
    ["Previous row", "k"],
    ["Open", "Enter"],
    ["Logs", "l"],
    ["Shell", "s"],
    ["Actions", "a"],
    ["Select", "x"],
    ["Select a range", "Shift X"],
    ["Select all", "*"],
  ],
};

export function showShortcuts() {
  const sections = Object.entries(SHEET).map(([title, rows]) => {
    const entries = rows.map(([label, keys]) => {
      const caps = keys.split(" ").map((key) => h("kbd", null, key));
      return h("div", null, h("dt", null, label), h("dd", null, caps));
    });
    return h("div", null, h("h3", null, title), h("dl", null, entries));
  });
  openDialog({ title: "Keyboard shortcuts", body: h("div", "shortcuts", sections), wide: true });
}

/**
 * @param {() => void} openPalette
 * @param {Record<string, () => unknown>} actions by their key
 */
export function listenForShortcuts(openPalette, actions) {
  /** @type {Record<string, () => unknown>} */
  const keys = { ...actions, "?": showShortcuts, "/": focusSearch };
  let chordEnds = 0;
  // This listener captures, so that the second key of a chord does not reach a table.
  addEventListener(
    "keydown",
    (event) => {
      const destination = event.timeStamp < chordEnds && isShortcut(event) && DESTINATIONS[event.key];
      chordEnds = 0;
      if (!destination) return;
      event.preventDefault();
      navigate(href(destination[1]));
    },
    { capture: true },
  );
  addEventListener("keydown", (event) => {
    if (event.key === "k" && (event.ctrlKey || event.metaKey) && !event.defaultPrevented) openPalette();
    else if (!isShortcut(event)) return;
    else if (event.key === "g") chordEnds = event.timeStamp + CHORD_MS;
    else if (keys[event.key]) keys[event.key]();
    else return;
    event.preventDefault();
  });
}

function focusSearch() {
  const input = document.querySelector(".view:not([inert]) input[type=search]");
  if (!(input instanceof HTMLInputElement)) return;
  input.focus();
  input.select();
}
