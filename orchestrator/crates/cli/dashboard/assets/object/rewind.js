/** @file `orchestrator rewind` to the slider's time: the difference, the question, and each object's result. */

import { badge, status } from "../components/badge.js";
import { confirmDialog, openDialog } from "../components/dialog.js";
import { loadingState, notice } from "../components/states.js";
import { withFlags } from "../core/advice.js";
import { messageOf, request } from "../core/api.js";
import { h, loadStyles } from "../core/dom.js";
import { counted, dateTime } from "../core/format.js";
import { hrefWith, navigate } from "../core/router.js";
import { drawHunks } from "./documents.js";
import { muted, table } from "./parts.js";

/** @import { DiffLine } from "./documents.js" */

/**
 * @typedef {object} Step
 * @property {string} name
 * @property {keyof typeof ACTIONS} action
 * @property {string | null} reason why it is left or restarted, or what becomes of its files
 * @property {string | null} remedy for an object that is left
 * @property {string | null} failure of its dry run, or of its write
 * @property {string | null} [reconciler] the program that may undo it
 * @property {{hunks: {lines: DiffLine[]}[]}} [diff]
 */

await loadStyles(import.meta.resolve("./object.css"));

const ACTIONS = /** @type {const} */ ({
  create: { label: "Create", done: "Created", tone: "ok" },
  update: { label: "Update", done: "Updated", tone: "info" },
  delete: { label: "Delete", done: "Deleted", tone: "bad" },
  restart: { label: "Restart", done: "Restarted", tone: "info" },
  replace: { label: "Replace", done: "Replaced", tone: "bad" },
  leave: { label: "Leave", done: "Left", tone: "neutral" },
});

/** @param {object} body */
const ask = async (body) => (await request("/-/rewind", { body })).json();

/** @param {string} namespace @param {string} at */
export async function offerRewind(namespace, at) {
  if (!namespace) {
    const text = "A rewind puts the objects of one namespace back as they were. Choose the namespace first.";
    return void openDialog({ title: "Rewind", body: h("p", null, text) });
  }
  const title = `Rewind ${namespace} to ${dateTime(at)}`;
  const loading = loadingState();
  const waiting = openDialog({ title, body: loading, wide: true });
  /** @type {{steps: Step[], digest: string, omissions: string | null} | undefined} */
  const plan = await ask({ namespace, at }).catch((error) =>
    loading.replaceWith(notice("bad", messageOf(error))),
  );
  if (!plan || !waiting.open) return;
  const { steps, digest, omissions } = plan;
  const writes = steps.filter(({ action }) => action !== "leave").length;
  const shown = [...steps.map(drawStep), omissions && notice("neutral", omissions)];
  if (writes === 0) {
    const nothing = `Nothing${steps.length > 0 ? " else" : ""} in ${namespace} differs from that time.`;
    return loading.replaceWith(h("div", "stack", shown, notice("ok", nothing)));
  }
  waiting.close();
  waiting.remove();
  const isDone = await confirmDialog({
    title: `${title}?`,
    body: [...shown, h("p", "muted", "The files in existing volumes do not go back.")],
    confirm: `Rewind ${counted(writes, "object")}`,
    danger: true,
    wide: true,
    run: async () => drawResults(await ask({ namespace, at, digest })),
  });
  // The link that undoes the rewind has gone to another time.
  if (isDone && new URLSearchParams(location.search).get("at") === at) navigate(hrefWith({ at: null }));
}

/** @param {Step} step */
function drawStep({ name, action, reason, remedy, failure, reconciler, diff }) {
  const { label, tone } = ACTIONS[action];
  return h(
    "div",
    "stack step",
    h("div", "toolbar", badge(label, tone), h("h3", null, name), muted(reason)),
    remedy && notice("neutral", remedy),
    reconciler && notice("warn", `${reconciler} manages it, and may undo this.`),
    failure && notice("bad", `A dry run fails: ${withFlags(failure)}`),
    diff && drawHunks(diff.hunks),
  );
}

/** @param {{steps: Step[], warnings: string[], before: string}} answer */
function drawResults({ steps, warnings, before }) {
  const rows = steps.map(({ name, action, failure }) => [
    name,
    failure
      ? [status("Failed", "bad"), h("p", "muted", withFlags(failure))]
      : status(ACTIONS[action].done, "ok"),
  ]);
  const done = steps.filter(({ failure }) => !failure).length;
  const undo = h("a", { class: "host", href: hrefWith({ at: before }) }, "the moment before");
  const summary = [
    `Rewound ${done} of ${counted(steps.length, "object")}. To undo this, rewind to `,
    undo,
    ".",
  ];
  return h(
    "div",
    { class: "stack", role: "status" },
    notice(done < steps.length ? "bad" : "ok", summary),
    warnings.map((warning) => notice("warn", `${warning}.`)),
    h("div", "card results", table(["Object", "Result"], rows)),
  );
}
