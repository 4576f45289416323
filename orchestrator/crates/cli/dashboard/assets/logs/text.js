/**
 * @file Turns the text of a log line into coloured pieces. Escape sequences choose a colour or vanish, and
 * other control characters become visible signs, so nothing that a container prints is more than text.
 */

import { h } from "../core/dom.js";
import { themeColor } from "../terminal/palette.js";

/** @typedef {{text: string, color?: string, bold?: boolean}} Piece */

/* eslint-disable no-control-regex -- control characters are the subject */
const SEQUENCE = /\x1b(?:\[([0-?]*)[ -/]*([@-~])|\][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])/g;
const CONTROL = /[\x00-\x08\x0b-\x1f]/g;
/* eslint-enable no-control-regex */

const MESSAGE_KEYS = ["msg", "message", "event", "log"];
/** What the row shows in columns of its own. */
const SHOWN_KEYS = ["time", "timestamp", "ts", "@timestamp", "level", "lvl", "severity"];
const MAX_MARKS = 200;

/** @param {string} text */
const visible = (text) => text.replace(CONTROL, (it) => String.fromCharCode(0x2400 + it.charCodeAt(0)));

/** Text without its escape sequences. @param {string} text */
export const plainText = (text) => text.replace(SEQUENCE, "");

/** @param {string} text @returns {Piece[]} */
export function ansiPieces(text) {
  const pieces = [];
  let [look, position] = [{}, 0];
  for (const match of text.matchAll(SEQUENCE)) {
    pieces.push({ ...look, text: visible(text.slice(position, match.index)) });
    if (match[2] === "m") look = applyCodes(look, match[1].split(";").map(Number));
    position = match.index + match[0].length;
  }
  return [...pieces, { ...look, text: visible(text.slice(position).replace(/\r$/, "")) }];
}

/**
 * Follows the codes for weight and for the basic colours of text. Others could make a line unreadable.
 * @param {Omit<Piece, "text">} look
 * @param {number[]} codes
 */
function applyCodes({ color, bold }, codes) {
  for (let index = 0; index < codes.length; index++) {
    const code = codes[index];
    if (code === 0 || code === 39) color = undefined;
    if (code === 0 || code === 1 || code === 22) bold = code === 1;
    if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) color = themeColor(code % 10);
    if (code === 38 || code === 48) {
      const isIndexed = codes[index + 1] === 5;
      if (code === 38) color = isIndexed && codes[index + 2] < 16 ? themeColor(codes[index + 2]) : undefined;
      index += isIndexed ? 2 : 4;
    }
  }
  return { color, bold };
}

/**
 * Keeps the digits of a number that is too long for JavaScript, such as an ID, in browsers that can.
 * @type {(key: string, value: unknown, context?: {source?: string}) => unknown}
 */
const keepDigits = (_, value, context) =>
  context?.source && Number.isInteger(value) && !Number.isSafeInteger(value)
    ? /** @type {any} */ (JSON).rawJSON(context.source)
    : value;

/** The fields of a line that is a JSON object. @param {string} text @returns {Record<string, unknown> | undefined} */
export function fieldsOf(text) {
  try {
    return text.startsWith("{") ? JSON.parse(text, keepDigits) : undefined;
  } catch {
    return undefined;
  }
}

/**
 * The message of a JSON line, then its other fields as `key=value`. The nodes search in the same form,
 * which `pod-logs/src/archive/fields.rs` makes.
 * @param {Record<string, unknown>} fields
 * @returns {Piece[]}
 */
export function fieldPieces(fields) {
  const messageKey = MESSAGE_KEYS.find((key) => typeof fields[key] === "string");
  const others = Object.entries(fields).filter(([key]) => key !== messageKey && !SHOWN_KEYS.includes(key));
  const pairs = others.flatMap(([key, value]) => [
    { text: `${visible(key)}=`, color: "var(--text-3)" },
    {
      text: `${typeof value === "string" && /^[!-~]+$/.test(value) ? value : JSON.stringify(value)} `,
      color: "var(--text-2)",
    },
  ]);
  return [
    ...(messageKey ? ansiPieces(`${String(fields[messageKey]).replaceAll("\n", " ")}  `) : []),
    ...pairs,
  ];
}

/** What a search may match: the text of a line, and its fields as they are shown. @param {string} text */
export function searchedTexts(text) {
  const fields = fieldsOf(text);
  const shown = fields ? fieldPieces(fields).map((piece) => piece.text) : null;
  return shown ? [text, shown.join("")] : [plainText(text)];
}

/**
 * The nodes of pieces, with the matches of a global `pattern` marked, also across pieces.
 * @param {Piece[]} pieces
 * @param {RegExp | null} pattern
 */
export function drawPieces(pieces, pattern) {
  /** Where marks begin and end, in turn. */
  const edges = [];
  for (const match of pattern
    ? pieces
        .map(({ text }) => text)
        .join("")
        .matchAll(pattern)
    : []) {
    if (match[0] && edges.push(match.index, match.index + match[0].length) >= 2 * MAX_MARKS) break;
  }
  let [position, next] = [0, 0];
  const nodes = [];
  for (const { text, color, bold } of pieces) {
    const parts = [];
    const [start, end] = [position, position + text.length];
    while (position < end) {
      while (edges[next] <= position) next++;
      const part = text.slice(position - start, Math.min(edges[next] ?? end, end) - start);
      parts.push(next % 2 ? h("mark", null, part) : part);
      position += part.length;
    }
    if (color || bold) nodes.push(h(bold ? "b" : "span", color ? { style: { color } } : null, parts));
    else nodes.push(...parts);
  }
  return nodes;
}
