/** @file The levels of log lines. */

/** From the least to the most severe. */
export const LEVELS = ["trace", "debug", "info", "warn", "error", "fatal"];

/** A level's place in `LEVELS`, or -1. @param {string | undefined} level */
export const rankOf = (level) => LEVELS.findIndex((name) => level?.startsWith(name));

/** @param {string | undefined} level */
export const isError = (level) => rankOf(level) >= rankOf("error");

const AS_FIELD = /\b(?:level|lvl|severity)"?[=:] ?"?([a-z]+)/i;
const AS_WORD = /^.{0,60}?\b(TRACE|DEBUG|INFO|WARN|ERROR|FATAL)/;
const AS_KLOG = /^([IWEF])\d{4} /;

/** The level that a line names in JSON, logfmt, klog or capitals. @param {string} text */
export function levelOf(text) {
  const word = (AS_KLOG.exec(text) ?? AS_FIELD.exec(text) ?? AS_WORD.exec(text))?.[1].toLowerCase();
  return word && LEVELS.find((name) => name.startsWith(word) || word.startsWith(name));
}
