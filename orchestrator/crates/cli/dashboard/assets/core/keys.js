/** @file Tells a shortcut from typing. */

/**
 * Whether a key was pressed on the page itself: in no field, dialog or menu, with no modifier but Shift.
 * @param {KeyboardEvent} event
 */
export function isShortcut(event) {
  if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey) return false;
  const typing = "input:not([type=range]), textarea, select, dialog, [contenteditable]";
  return !(event.target instanceof Element && event.target.closest(typing));
}
