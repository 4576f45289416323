/**
 * @file What the search field of a table means: words, and label selectors as kubectl reads them.
 *
 *     web -canary app=shop,tier!=db env in (prod, staging) !legacy
 *
 * A word must occur in the row, a word behind `-` must not. `!key` asks that a label be absent.
 */

/** @typedef {(text: string, labels: Record<string, string>) => boolean} Filter `text` is in lower case */

const KEY = "[\\w./-]+";
const TERM = new RegExp(
  [
    `(?<set>${KEY})\\s+(?<operator>in|notin)\\s*\\((?<values>[^)]*)\\)?`,
    `(?<key>${KEY})\\s*(?<sign>!=|==?)\\s*(?<value>[^\\s,]*)`,
    `!(?<absent>${KEY})`,
    "(?<word>[^\\s,]+)",
  ].join("|"),
  "g",
);

/** @param {string} search @returns {Filter} */
export function parseFilter(search) {
  const terms = [...search.matchAll(TERM)].map((match) => parseTerm(match.groups ?? {}));
  return (text, labels) => terms.every((term) => term(text, labels));
}

/** @param {Record<string, string>} groups @returns {Filter} */
function parseTerm({ set, operator, values, key, sign, value, absent, word }) {
  if (set) {
    const members = values.split(",").map((member) => member.trim());
    return (_, labels) => members.includes(labels[set]) === (operator === "in");
  }
  if (key) return (_, labels) => (labels[key] === value) === (sign !== "!=");
  if (absent) return (_, labels) => !Object.hasOwn(labels, absent);
  const isNegated = word.length > 1 && word.startsWith("-");
  const needle = word.slice(isNegated ? 1 : 0).toLowerCase();
  return (text) => text.includes(needle) !== isNegated;
}
