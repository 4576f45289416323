/** @file Orders the choices of a picker by how well they match what was typed. */

/**
 * The choices in which every word of `text` occurs, best first; equal ones keep their order.
 * @template {{label: string, detail?: string, aliases?: string[]}} Choice
 * @param {Choice[]} choices
 * @param {string} text
 */
export function rank(choices, text) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  return choices
    .map((choice) => ({ choice, cost: words.reduce((sum, word) => sum + cost(choice, word), 0) }))
    .filter((it) => it.cost < Infinity)
    .sort((a, b) => a.cost - b.cost)
    .map((it) => it.choice);
}

/** @param {{label: string, detail?: string, aliases?: string[]}} choice @param {string} word */
function cost({ label, detail, aliases }, word) {
  const name = label.toLowerCase();
  if (name === word || aliases?.includes(word)) return 0;
  if (name.startsWith(word)) return 1;
  if (name.includes(word)) return 2;
  return detail?.toLowerCase().includes(word) ? 3 : Infinity;
}
