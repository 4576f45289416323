/** @file The values of a ConfigMap or a Secret, as bytes and as the text of a field. */

/** @import { KubeObject } from "../core/paths.js" */

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

const LINE_END = /\r\n?/g;
const AFTER_LINE_END = /(?<=\n|\r(?!\n))/;

/** @param {string} text @returns {Bytes} */
export const toBytes = (text) => new TextEncoder().encode(text);

/** @param {string | null} base64 @returns {Bytes} */
const fromBase64 = (base64) => Uint8Array.from(atob(base64 ?? ""), (it) => it.charCodeAt(0));

/** @param {Bytes} content */
const toBase64 = (content) => btoa(Array.from(content, (byte) => String.fromCharCode(byte)).join(""));

/** The text of bytes, unless they are not UTF-8. @param {Bytes} content */
export function toText(content) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(content);
  } catch {
    return null;
  }
}

/** All values by their keys. @param {KubeObject} object @returns {Map<string, Bytes>} */
export function valuesOf({ kind, data, binaryData }) {
  const [texts, encoded] = kind === "Secret" ? [{}, data] : [data, binaryData];
  /** @param {Record<string, string> | undefined} map @param {(value: string) => Bytes} read */
  const entries = (map, read) =>
    Object.entries(map ?? {}).map(([key, value]) => /** @type {const} */ ([key, read(value)]));
  return new Map([...entries(texts, toBytes), ...entries(encoded, fromBase64)]);
}

/**
 * A copy of the object with one value set. A ConfigMap keeps what is no text in `binaryData`.
 * @param {KubeObject} object
 * @param {string} key
 * @param {Bytes | null} content null removes the key
 */
export function withValue(object, key, content) {
  const copy = { ...object };
  for (const field of ["data", "binaryData"].filter((name) => copy[name])) {
    copy[field] = Object.fromEntries(Object.entries(copy[field]).filter(([other]) => other !== key));
  }
  if (!content) return copy;
  const isSecret = object.kind === "Secret";
  const text = isSecret ? null : toText(content);
  const field = isSecret || text !== null ? "data" : "binaryData";
  return { ...copy, [field]: { ...copy[field], [key]: text ?? toBase64(content) } };
}

/**
 * A text area turns every line end into LF. This gives each unchanged line its own end back, and the
 * other lines CRLF if most lines had that.
 * @param {string} original
 * @param {string} edited
 */
export function restoreLineEnds(original, edited) {
  const lines = original.split(AFTER_LINE_END);
  /** @type {Map<string, string[]>} */
  const unused = new Map();
  for (const line of lines.toReversed()) {
    const shown = line.replace(LINE_END, "\n");
    const same = unused.get(shown) ?? [];
    same.push(line);
    unused.set(shown, same);
  }
  const ends = original.match(/\r?\n/g) ?? [];
  const end = 2 * ends.filter((it) => it === "\r\n").length > ends.length ? "\r\n" : "\n";
  const restore = (/** @type {string} */ line) => unused.get(line)?.pop() ?? line.replace("\n", end);
  return edited.split(AFTER_LINE_END).map(restore).join("");
}

/**
 * The keys of a Secret whose new values are no readable text. Plain text that is taken for base64
 * mostly ends up so.
 * @param {KubeObject | null} before
 * @param {KubeObject} after
 */
export function unreadableKeys(before, after) {
  if (after.kind !== "Secret") return [];
  const isReadable = (/** @type {Bytes} */ content) => !/[^\P{Cc}\t\r\n]/u.test(toText(content) ?? "\0");
  return [...valuesOf(after)]
    .filter(([key, content]) => before?.data?.[key] !== after.data[key] && !isReadable(content))
    .map(([key]) => key);
}
