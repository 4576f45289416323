/** @file The bytes that xterm sends for keys and for pasted text. */

const ESC = "\x1b";

/** Keys that end in a letter. @type {Record<string, string>} */
const LETTERS = {
  ArrowUp: "A",
  ArrowDown: "B",
  ArrowRight: "C",
  ArrowLeft: "D",
  End: "F",
  Home: "H",
  F1: "P",
  F2: "Q",
  F3: "R",
  F4: "S",
};

/** Keys that end in a tilde. F11 and F12 stay the browser's. @type {Record<string, number>} */
const NUMBERS = {
  Insert: 2,
  Delete: 3,
  PageUp: 5,
  PageDown: 6,
  F5: 15,
  F6: 17,
  F7: 18,
  F8: 19,
  F9: 20,
  F10: 21,
};

/** @type {Record<string, string>} */
const CONTROLS = { Enter: "\r", Tab: "\t", Escape: ESC, Backspace: "\x7f" };

/** Control characters that no letter makes. @type {Record<string, string>} */
const WITH_CTRL = { " ": "\0", "/": "\x1f", "?": "\x7f", Backspace: "\b" };

const IS_APPLE = /Mac|iPhone|iPad/.test(navigator.userAgent);

/**
 * What to send for a key, or `undefined` for one that types text or belongs to the browser.
 * @param {Pick<KeyboardEvent, "key"> & Partial<KeyboardEvent>} event
 * @param {boolean} applicationCursor the mode in which programs such as `vi` want the arrow keys
 */
export function encodeKey({ key, code = "", shiftKey, altKey, ctrlKey, metaKey }, applicationCursor) {
  if (metaKey) return undefined;
  const modifiers = 1 + (shiftKey ? 1 : 0) + (altKey ? 2 : 0) + (ctrlKey ? 4 : 0);
  if (key in LETTERS) {
    if (modifiers > 1) return `${ESC}[1;${modifiers}${LETTERS[key]}`;
    return `${ESC}${applicationCursor || key.startsWith("F") ? "O" : "["}${LETTERS[key]}`;
  }
  if (key in NUMBERS) return `${ESC}[${NUMBERS[key]}${modifiers > 1 ? `;${modifiers}` : ""}~`;
  // Windows reports AltGr as Ctrl and Alt, and Option types characters.
  if (key.length === 1 && altKey && (ctrlKey || IS_APPLE)) return undefined;
  const text = (ctrlKey ? controlCharacter(key, code) : undefined) ?? CONTROLS[key];
  if (!altKey) return text;
  return text !== undefined || key.length === 1 ? ESC + (text ?? key) : undefined;
}

/** @param {string} key @param {string} code */
function controlCharacter(key, code) {
  // On a layout without Latin letters, the key's position names the letter.
  const letter = key.length === 1 && key > "~" && code.startsWith("Key") ? code[3] : key.toUpperCase();
  return /^[@-_]$/.test(letter) ? String.fromCharCode(letter.charCodeAt(0) - 64) : WITH_CTRL[key];
}

/** Whether the browser takes the key to paste. @param {KeyboardEvent} event */
export function isPaste({ key, ctrlKey, shiftKey }) {
  return (!IS_APPLE && ctrlKey && key.toLowerCase() === "v") || (shiftKey && key === "Insert");
}

/**
 * What to send for pasted text. It loses its escape characters, so that it cannot end the bracket itself.
 * @param {string} text
 * @param {boolean} bracketed whether the program wants to tell pasting from typing
 */
export function encodePaste(text, bracketed) {
  const plain = text.replaceAll(ESC, "").replace(/\r?\n/g, "\r");
  return bracketed ? `${ESC}[200~${plain}${ESC}[201~` : plain;
}
