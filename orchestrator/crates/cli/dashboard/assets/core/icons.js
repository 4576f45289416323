/** @file Icons: strokes on a grid of 16 × 16, in the colour of the text around them. */

import { svg } from "./dom.js";

/** @param {number} x @param {number} y @param {number} r */
const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;

/** A rectangle with round corners. @param {number} x @param {number} y @param {number} w @param {number} h */
const box = (x, y, w, h) =>
  `M${x + 1} ${y}h${w - 2}q1 0 1 1v${h - 2}q0 1-1 1h${2 - w}q-1 0-1-1v${2 - h}q0-1 1-1z`;

const RING = circle(8, 8, 6);

const PATHS = {
  overview: box(2, 2, 5, 7) + box(9, 2, 5, 3) + box(2, 11, 5, 3) + box(9, 7, 5, 7),
  node: `${box(2, 2.5, 12, 4.5)}${box(2, 9, 12, 4.5)}M4.5 4.75h.01M4.5 11.25h.01`,
  pod: "M8 1.75l5.5 3v6.5l-5.5 3l-5.5-3v-6.5zM2.5 4.75l5.5 3l5.5-3M8 7.75v6.5",
  workload: "M8 2l6 3l-6 3l-6-3zM2 8l6 3l6-3M2 11l6 3l6-3",
  network: `${RING}M2 8h12M8 2c-3.3 3.3-3.3 8.7 0 12c3.3-3.3 3.3-8.7 0-12`,
  config: `M2 4.5h6M12 4.5h2M2 11.5h2M8 11.5h6${circle(10, 4.5, 1.75)}${circle(6, 11.5, 1.75)}`,
  storage: "M3 4c0-2.7 10-2.7 10 0s-10 2.7-10 0v8c0 2.7 10 2.7 10 0v-8M3 8c0 2.7 10 2.7 10 0",
  lock: `${box(3, 7, 10, 7)}M5.25 7v-2a2.75 2.75 0 0 1 5.5 0v2`,
  custom: `${box(2, 2, 5, 5)}${box(2, 9, 5, 5)}${box(9, 9, 5, 5)}M11.5 2v5M9 4.5h5`,
  namespace: "M2 4q0-1 1-1h3l1.5 2h5.5q1 0 1 1v6q0 1-1 1h-10q-1 0-1-1z",
  events: "M1.5 8h3l2-5l3 10l2-5h3",
  logs: "M2.5 3.5h11M2.5 6.5h7M2.5 9.5h10M2.5 12.5h5",
  terminal: `${box(1.5, 2.5, 13, 11)}M4.5 6l2 2l-2 2M8.5 10h3`,
  chart: "M2 2v12h12M4.5 10.5l3-4l2.5 2l3.5-4.5",
  code: "M5 4.5l-3.5 3.5l3.5 3.5M11 4.5l3.5 3.5l-3.5 3.5M9 3l-2 10",
  history: "M2.2 9.5a6 6 0 1 0 .6-4.5M2.25 2.25v3h3M8 5v3.25l2 1.25",
  clock: `${RING}M8 4.75v3.5l2 1.25`,
  search: `${circle(7, 7, 4.5)}M10.5 10.5l3.5 3.5`,
  filter: "M2 4h12M4.5 8h7M6.5 12h3",
  columns: `${box(2, 2.5, 12, 11)}M6 2.5v11M10 2.5v11`,
  check: "M3 8.5l3.25 3.25l6.75-7.5",
  ok: `${RING}M5.5 8.25l1.75 1.75l3.25-3.75`,
  warning: "M8 2.25l6.25 11h-12.5zM8 6.5v3M8 11.4h.01",
  error: `${RING}M8 4.75v3.75M8 11h.01`,
  info: `${RING}M8 7.5v3.5M8 5h.01`,
  close: "M4 4l8 8M12 4l-8 8",
  plus: "M8 3v10M3 8h10",
  minus: "M3 8h10",
  more: circle(3.25, 8, 0.5) + circle(8, 8, 0.5) + circle(12.75, 8, 0.5),
  menu: "M2.5 4h11M2.5 8h11M2.5 12h11",
  up: "M4.5 10l3.5-3.5l3.5 3.5",
  down: "M4.5 6.25l3.5 3.5l3.5-3.5",
  left: "M9.75 4.5l-3.5 3.5l3.5 3.5",
  right: "M6.25 4.5l3.5 3.5l-3.5 3.5",
  arrowUp: "M8 13v-10M4 7l4-4l4 4",
  arrowDown: "M8 3v10M4 9l4 4l4-4",
  arrowRight: "M3 8h10M9 4l4 4l-4 4",
  edit: "M2.5 13.5l.75-3.25l7.75-7.75l2.5 2.5l-7.75 7.75zM9.25 4.25l2.5 2.5",
  trash: "M2.5 4.25h11M6 4v-1.75h4v1.75M4 4.25l.5 9.5h7l.5-9.5M6.75 7v4M9.25 7v4",
  restart: "M13.8 9.5a6 6 0 1 1-.6-4.5M13.75 2.25v3h-3",
  undo: "M5.5 3l-3 3l3 3M2.5 6h7.25a3.5 3.5 0 0 1 0 7h-3.25",
  scale: "M9.5 2.5h4v4M13.5 2.5l-4.25 4.25M6.5 13.5h-4v-4M2.5 13.5l4.25-4.25",
  drain: "M6.5 2.5h-3q-1 0-1 1v9q0 1 1 1h3M6.5 8h7.5M11 5l3 3l-3 3",
  block: `${RING}M3.75 3.75l8.5 8.5`,
  play: "M4.5 2.75l8.5 5.25l-8.5 5.25z",
  pause: "M5.5 3v10M10.5 3v10",
  copy: `${box(5.5, 5.5, 8.5, 8.5)}M10.5 3q0-1-1-1h-6.5q-1 0-1 1v6.5q0 1 1 1`,
  download: "M8 2v8.5M4.5 7l3.5 3.5l3.5-3.5M2.5 13.5h11",
  link: "M6.25 9.75l3.5-3.5M7 4.5l1.25-1.25a3.2 3.2 0 0 1 4.5 4.5l-1.25 1.25M9 11.5l-1.25 1.25a3.2 3.2 0 0 1-4.5-4.5l1.25-1.25",
  wrap: "M2.5 3.5h11M2.5 8h8.75a2.25 2.25 0 0 1 0 4.5h-3.25M9.5 10.75l-1.75 1.75l1.75 1.75M2.5 12.5h2.5",
  eye: `M1.5 8c3-6 10-6 13 0c-3 6-10 6-13 0${circle(8, 8, 1.75)}`,
  user: `${circle(8, 5.25, 2.75)}M2.75 14c.5-5 10-5 10.5 0`,
  keyboard: `${box(1.5, 3.5, 13, 9)}M4.5 6.5h.01M8 6.5h.01M11.5 6.5h.01M5.5 9.75h5`,
  sun: `${circle(8, 8, 2.75)}M8 1.5v1M8 13.5v1M1.5 8h1M13.5 8h1M3.4 3.4l.7.7M11.9 11.9l.7.7M3.4 12.6l.7-.7M11.9 4.1l.7-.7`,
  moon: "M13.5 9.5a5.75 5.75 0 1 1-7-7a5 5 0 0 0 7 7z",
  monitor: `${box(2, 2.5, 12, 8.5)}M8 11v2.5M5.5 13.5h5`,
  empty: "M2 9l2-6h8l2 6v3q0 1-1 1h-10q-1 0-1-1zM2 9h3.5l1 1.5h3l1-1.5h3.5",
};

/** @typedef {keyof typeof PATHS} IconName */

/**
 * An icon, hidden from screen readers: the control around it carries the name.
 * @param {IconName} name
 */
export function icon(name) {
  const props = { class: "icon", viewBox: "0 0 16 16", "aria-hidden": true };
  return svg("svg", props, svg("path", { d: PATHS[name] }));
}
