/** @file The charts of an Ingress or a route: its requests, their errors and their latency. */

import { sumOf } from "../chart.js";

/** @import { Line, Unit, Values } from "../chart.js" */

/** What one master has measured. @typedef {{series: Record<string, Values | undefined>}} Item */

/** @param {number} value */
const rounded = (value) => Number(value.toPrecision(value < 1 ? 2 : 3));

/** @type {Record<string, Unit>} */
export const TRAFFIC_UNITS = {
  Requests: { format: (value) => `${rounded(value)}/s`, least: 0.4 },
  Latency: {
    format: (value) => (value < 1 ? `${rounded(value * 1000)} ms` : `${rounded(value)} s`),
    least: 0.004,
  },
};

/** @param {Item[]} items @returns {Record<string, {lines: Line[]}>} */
export function trafficCharts(items) {
  /** @param {string} name */
  const sum = (name) => sumOf(items.map(({ series }) => series[name]));
  /** Percentiles do not add up, so this is that of the slowest master. @param {string} name */
  const worst = (name) =>
    sum(name).map((value, step) => value && Math.max(...items.map(({ series }) => series[name]?.[step] ?? 0)));
  /** @param {Record<string, Values>} lines */
  const chart = (lines) => ({
    lines: items.length > 0 ? Object.entries(lines).map(([label, values]) => ({ label, values })) : [],
  });
  return {
    Requests: chart({ All: sum("requests"), "4xx": sum("clientErrors"), "5xx": sum("serverErrors") }),
    Latency: chart({ Median: worst("latencyP50"), "99th percentile": worst("latencyP99") }),
  };
}
