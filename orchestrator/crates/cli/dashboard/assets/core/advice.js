/** @file Makes the commands in the cluster's messages act on the cluster that this page shows. */

const PLACEHOLDER = "'{}'";
const NAME = "(\\w[\\w.-]*)";

/** @type {{pattern: RegExp, command: string}[]} */
let replacements = [];

/** @param {[string, string][]} pairs each command that our servers suggest, without and with its flags */
export function setReplacements(pairs) {
  replacements = pairs.map(([plain, command]) => {
    const words = plain.replaceAll(".", "\\.").replaceAll(PLACEHOLDER, NAME);
    return { pattern: new RegExp("(?<=`)" + words + "(?=`)", "g"), command };
  });
}

/** An error, event or status as it is shown. Not for logs, or objects that are edited. @param {string} [message] */
export function withFlags(message) {
  let text = String(message ?? "");
  if (!text.includes("`")) return text;

  for (const { pattern, command } of replacements) {
    text = text.replace(pattern, (_, ...names) => command.replaceAll(PLACEHOLDER, () => names.shift()));
  }
  return text;
}
