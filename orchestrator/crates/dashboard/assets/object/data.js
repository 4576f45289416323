/** @file The entries of a ConfigMap or a Secret. A Secret's value enters the page only when asked for. */

import { iconButton } from "../components/button.js";
import { emptyState } from "../components/states.js";
import { copyText } from "../components/toast.js";
import { h } from "../core/dom.js";
import { bytes } from "../core/format.js";
import { saveFile } from "../logs/download.js";
import { card, muted } from "./parts.js";

/** @import { Known } from "./subject.js" */

/**
 * @param {Known} subject
 * @param {Set<string>} revealed the keys of a Secret that the user has asked to see
 * @param {() => void} redraw
 */
export function dataCard({ object, view }, revealed, redraw) {
  const isSecret = view.resource.id === "secrets";
  if (!isSecret && view.resource.id !== "configmaps") return null;
  /** @type {[string, string][][]} */
  const [texts, encoded] = isSecret
    ? [[], Object.entries(object.data ?? {})]
    : [Object.entries(object.data ?? {}), Object.entries(object.binaryData ?? {})];
  /** @param {string} key @param {Uint8Array<ArrayBuffer>} content */
  const entry = (key, content) => {
    const text = decode(content);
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
    );
    return h(
      "div",
      "entry",
      header,
      text && h("pre", { class: "code", tabindex: 0 }, isHidden ? "••••••••••••" : text),
    );
  };
  const entries = [
    ...texts.map(([key, text]) => entry(key, new TextEncoder().encode(text))),
    ...encoded.map(([key, base64]) =>
      entry(
        key,
        Uint8Array.from(atob(base64 ?? ""), (it) => it.charCodeAt(0)),
      ),
    ),
  ];
  return card("Data", entries.length > 0 ? entries : emptyState("No entries"));
}

/** The text of bytes, unless they are not UTF-8. @param {Uint8Array} content */
function decode(content) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(content);
  } catch {
    return null;
  }
}
