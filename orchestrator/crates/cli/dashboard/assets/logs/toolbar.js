/** @file The controls of a log search. Each keeps its state in the address, so that a link shows the same. */

import { iconButton } from "../components/button.js";
import { openMenu } from "../components/menu.js";
import { fill, h, patch } from "../core/dom.js";
import { clockTime, parseDuration } from "../core/format.js";
import { icon } from "../core/icons.js";
import { currentQuery, setQuery } from "../core/router.js";
import { debounce } from "../core/timers.js";
import { isNarrow } from "./search.js";

/** @import { Query } from "../core/paths.js" */

/** @typedef {[value: string, label: string][]} Options */

/** @type {Options} */
const RANGES = [
  ["", "All time"],
  ["5m", "Last 5 minutes"],
  ["15m", "Last 15 minutes"],
  ["1h", "Last hour"],
  ["6h", "Last 6 hours"],
  ["24h", "Last 24 hours"],
  ["7d", "Last 7 days"],
];
/** @type {Options} */
const LEVELS = [
  ["", "All levels"],
  ["info", "Info and above"],
  ["warn", "Warnings and errors"],
  ["error", "Errors"],
];
/** @type {Options} */
const CONTEXTS = [
  ["", "No context"],
  ["2", "± 2 lines"],
  ["5", "± 5 lines"],
  ["20", "± 20 lines"],
];

/**
 * @typedef {object} ToolbarOptions
 * @property {AbortSignal} signal
 * @property {boolean} isPast
 * @property {boolean} isOnePod
 * @property {string[]} containers
 * @property {() => void} search runs the search of the address
 * @property {() => void} wrap
 * @property {() => void} download
 */

/**
 * Returns the toolbar, and a function that changes the search as its controls do.
 * @param {ToolbarOptions} options
 */
export function createToolbar(options) {
  const filters = h("div", "log-filters");
  const input = h("input", {
    type: "search",
    "aria-label": "Search the logs",
    placeholder: "Search the logs",
    spellcheck: "false",
    value: currentQuery().get("grep"),
  });
  input.addEventListener(
    "input",
    debounce(250, options.signal, () => change({ grep: input.value })),
  );
  const switches = h("span", "log-switches");

  /** @param {Query} changes @param {{push?: boolean}} [how] */
  function change(changes, how) {
    setQuery(changes, how);
    draw();
    options.search();
  }

  function draw() {
    const query = currentQuery();
    /** @param {string} name @param {string} text @param {string} label */
    const toggle = (name, text, label) =>
      h(
        "button",
        {
          type: "button",
          class: "button ghost small",
          "data-key": name,
          title: label,
          "aria-label": `${text}: ${label}`,
          "aria-pressed": query.has(name),
          onclick: () => change({ [name]: !query.has(name) }),
        },
        text,
      );
    patch(switches, toggle("case", "Aa", "Match case"), toggle("regex", ".*", "Regular expression"));
    patch(filters, drawFilters(query, options, change));
    // A reused <select> keeps its own choice.
    for (const select of filters.querySelectorAll("select")) select.value = select.dataset.value ?? "";
  }

  const element = h("div", "toolbar");
  fill(element, h("div", "search log-search", icon("search"), input, switches), filters);
  draw();
  return { element, input, change };
}

/**
 * @param {URLSearchParams} query
 * @param {ToolbarOptions} options
 * @param {(changes: Query) => void} change
 */
function drawFilters(query, { isPast, isOnePod, containers, wrap, download }, change) {
  /** @param {string} label @param {string} name @param {Options} options @param {Query} [also] @param {string} [value] */
  const select = (label, name, options, also = {}, value = query.get(name) ?? "") => {
    const onchange = (/** @type {any} */ event) => change({ ...also, [name]: event.target.value });
    const all = options.some(([known]) => known === value) ? options : [...options, [value, value]];
    const entries = all.map(([value, text]) => h("option", { value }, text));
    return h(
      "select",
      { class: "input", "aria-label": label, "data-key": name, "data-value": value, onchange },
      entries,
    );
  };
  const [since, until] = [query.get("since") ?? "", query.get("until")];
  const from = since && (parseDuration(since) ? `${since} ago` : clockTime(since));
  const zoomed = until
    ? `${since === until ? "At" : from ? `${from} to` : "Until"} ${clockTime(until)}`
    : undefined;
  const follows = !isPast && !["paused", "until", "previous"].some((name) => query.has(name));
  const onFollow = () =>
    change(
      follows
        ? { paused: true }
        : { paused: null, previous: null, ...(until && { since: null, until: null }) },
    );
  const isOn = (/** @type {string} */ name) => currentQuery().has(name);
  /** @param {MouseEvent} event */
  const more = (event) =>
    openMenu(event.currentTarget, [
      {
        label: "Wrap lines",
        checked: !isOn("nowrap"),
        run: () => (setQuery({ nowrap: !isOn("nowrap") }), wrap()),
      },
      { label: "Format JSON", checked: !isOn("raw"), run: () => change({ raw: !isOn("raw") }) },
      ...(isOnePod
        ? [
            {
              label: "Previous run",
              checked: isOn("previous"),
              run: () => change({ previous: !isOn("previous") }),
            },
          ]
        : []),
      "separator",
      { label: "Download", icon: "download", run: download },
    ]);
  return [
    (containers.length > 1 || query.has("container")) &&
      select("Container", "container", [
        ["", "All containers"],
        .../** @type {Options} */ (containers.map((name) => [name, name])),
      ]),
    select("Level", "level", LEVELS),
    isNarrow(query) && select("Context", "context", CONTEXTS),
    select("Time range", "since", RANGES, { until: null }, zoomed),
    !isPast &&
      h(
        "button",
        { type: "button", class: "button", "data-key": "follow", "aria-pressed": follows, onclick: onFollow },
        icon("arrowDown"),
        "Follow",
      ),
    iconButton("more", "Log options", more),
  ];
}
