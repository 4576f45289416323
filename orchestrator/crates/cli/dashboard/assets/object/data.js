/** @file The entries of a ConfigMap or a Secret. A Secret's value enters the page only when asked for. */

import { button, iconButton } from "../components/button.js";
import { emptyState } from "../components/states.js";
import { copyText } from "../components/toast.js";
import { h } from "../core/dom.js";
import { bytes } from "../core/format.js";
import { saveFile } from "../logs/download.js";
import { editEntry, removeEntry } from "./entry.js";
import { card, muted } from "./parts.js";
import { toText, valuesOf } from "./values.js";

/** @import { Known } from "./subject.js" */

/**
 * @param {Known} subject
 * @param {Set<string>} revealed the keys of a Secret that the user has asked to see
 * @param {() => void} redraw
 * @param {boolean} mayPatch
 */
export function dataCard(subject, revealed, redraw, mayPatch) {
  const { object, view } = subject;
  const isSecret = view.resource.id === "secrets";
  if (!isSecret && view.resource.id !== "configmaps") return null;
  const isEditable = mayPatch && subject.isLive && !object.immutable;
  /** @param {string} key @param {Uint8Array<ArrayBuffer>} content */
  const entry = (key, content) => {
    const text = toText(content);
    const isHidden = isSecret && !revealed.has(key);
    const toggle = () => (revealed.delete(key) || revealed.add(key), redraw());
    const controls =
      text === null
        ? [iconButton("download", `Download ${key}`, () => saveFile(key, [content]))]
        : [
            isSecret && iconButton("eye", `${isHidden ? "Show" : "Hide"} ${key}`, toggle),
            iconButton("copy", `Copy ${key}`, () => copyText(text, key)),
          ];
    const header = h(
      "div",
      "row",
      h("h3", "mono truncate", key),
      muted(`${bytes(content.length)}${text === null ? ", binary" : ""}`),
      h("span", "spacer"),
      controls,
      isEditable && iconButton("edit", `Edit ${key}`, () => editEntry(subject, key)),
      isEditable && iconButton("trash", `Remove ${key}`, () => removeEntry(subject, key)),
    );
    return h(
      "div",
      "entry",
      header,
      text && h("pre", { class: "code", tabindex: 0 }, isHidden ? "••••••••••••" : text),
    );
  };
  const entries = [...valuesOf(object)].map(([key, content]) => entry(key, content));
  const add = isEditable && button("Add a value", () => editEntry(subject), { icon: "plus", small: true });
  return card("Data", entries.length > 0 ? entries : emptyState("No entries"), add);
}
