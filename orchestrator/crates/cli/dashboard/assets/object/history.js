/** @file Who changed which fields of an object, and when, from the store's history. */

import { badge } from "../components/badge.js";
import { button } from "../components/button.js";
import { emptyState, errorState, loadingState } from "../components/states.js";
import { api, codeOf } from "../core/api.js";
import { fill, h, patch } from "../core/dom.js";
import { counted, dateTime } from "../core/format.js";
import { icon } from "../core/icons.js";
import { withQuery } from "../core/paths.js";
import { hrefWith, navigate } from "../core/router.js";
import { debounce } from "../core/timers.js";
import { muted, shortened } from "./parts.js";
import { justBefore } from "./subject.js";

/** @import { Subject } from "./subject.js" */

/** @typedef {{path: string, old?: unknown, new?: unknown}} Change */
/** @typedef {{type: string, time: string, resourceVersion: string, user?: string, impersonator?: string, manager?: string, changes?: Change[]}} Entry */

const PAGE = 50;
const FEW_CHANGES = 6;

/** @param {HTMLElement} panel @param {Subject} subject */
export async function showHistory(panel, subject) {
  const { query, at, signal } = subject.view;
  const withStatus = query.has("status");
  const choices = [false, true].map((status) =>
    h(
      "button",
      {
        type: "button",
        "aria-pressed": status === withStatus,
        onclick: () => navigate(hrefWith({ status })),
      },
      status ? "With status" : "Edits",
    ),
  );
  const body = h("div", "card", loadingState());
  fill(
    panel,
    h("div", "toolbar", h("div", { class: "segmented", role: "group", "aria-label": "Changes" }, choices)),
    body,
  );
  /** The entries that show all their changes. @type {Set<string>} */
  const unfolded = new Set();
  let [wanted, latest] = [PAGE, 0];

  async function load() {
    const turn = ++latest;
    try {
      const history = await read(subject, withStatus, wanted);
      if (turn === latest) draw(history);
    } catch (error) {
      const isUnknown = codeOf(error) === 404;
      patch(
        body,
        isUnknown
          ? emptyState("No history", "The cluster remembers no change of this object.", { icon: "history" })
          : errorState(error, load),
      );
    }
  }

  /** @param {Awaited<ReturnType<typeof read>>} history */
  function draw(history) {
    const { entries, hasMore, complete } = history;
    const shownNow = at && entries.find(({ time }) => Date.parse(time) <= Date.parse(at));
    const items = entries.map((entry) => {
      const unfold = () => (unfolded.add(entry.resourceVersion), draw(history));
      return drawEntry(entry, entry === shownNow, unfolded.has(entry.resourceVersion) ? null : unfold);
    });
    const more = hasMore && button("Earlier changes", () => ((wanted += PAGE), load()), { small: true });
    const end = more || (!complete && muted("Earlier changes are no longer kept."));
    if (entries.length === 0 && !hasMore)
      patch(
        body,
        emptyState("No changes", "Nothing was edited in the time that the cluster remembers.", {
          icon: "history",
        }),
      );
    else patch(body, h("ol", "history", items), end && h("p", "history-end", end));
  }

  await load();
  subject.follow(debounce(500, signal, load));
}

/** Reads pages until there are `wanted` entries, or for ten pages. @param {Subject} subject @param {boolean} withStatus @param {number} wanted */
async function read({ path, view: { signal } }, withStatus, wanted) {
  /** @type {Entry[]} */
  const entries = [];
  let page;
  for (let pages = wanted / 5; pages > 0 && entries.length < wanted && (!page || page.continue); pages--) {
    /** @type {import("../core/paths.js").Query} */
    const query = { limit: wanted - entries.length, status: String(withStatus), continue: page?.continue };
    page = await api(withQuery(`/orchestrator/v1/history${path}`, query), { signal });
    entries.push(...page.items);
  }
  return { entries, hasMore: Boolean(page.continue), complete: Boolean(page.complete) };
}

/** @param {Entry} entry @param {boolean} isShownNow @param {(() => void) | null} unfold */
function drawEntry(
  { type, time, resourceVersion, user, impersonator, manager, changes = [] },
  isShownNow,
  unfold,
) {
  const [verb, tone] =
    type === "ADDED" ? ["Created", "ok"] : type === "DELETED" ? ["Deleted", "bad"] : ["Changed", "info"];
  const who = user?.replace(/^system:serviceaccount:kube-system:/, "") || manager;
  const href = hrefWith({ at: type === "DELETED" ? justBefore(time) : time, tab: null, status: null });
  const hidden = unfold && changes.length > FEW_CHANGES + 1 ? changes.length - FEW_CHANGES : 0;
  return h(
    "li",
    { class: `tone-${tone}`, "data-key": resourceVersion },
    h(
      "div",
      "toolbar",
      h(
        "span",
        null,
        h("strong", null, verb),
        who && [" by ", h("strong", { title: user }, who)],
        impersonator && ` (${impersonator} acting as them)`,
        manager && manager !== who && muted(` with ${manager}`),
      ),
      isShownNow && badge("On screen", "info"),
      h("span", "spacer"),
      h("time", { class: "muted numeric", datetime: time }, dateTime(time)),
      h(
        "a",
        { class: "button ghost small", href },
        icon("history"),
        type === "DELETED" ? "View before" : "View then",
      ),
    ),
    changes.length > 0 && h("dl", "changes", changes.slice(0, changes.length - hidden).map(drawChange)),
    hidden > 0 &&
      unfold &&
      button(`Show ${counted(hidden, "more field")}`, unfold, { kind: "ghost", small: true }),
  );
}

/** @param {Change} change */
export function drawChange(change) {
  /** @param {"del" | "ins"} tag @param {unknown} value */
  const side = (tag, value) => {
    const text = typeof value === "string" && value ? value : JSON.stringify(value);
    return value !== undefined && h(tag, null, shortened(text));
  };
  const arrow = change.old !== undefined && change.new !== undefined && muted(" → ");
  return [h("dt", null, change.path), h("dd", null, side("del", change.old), arrow, side("ins", change.new))];
}
