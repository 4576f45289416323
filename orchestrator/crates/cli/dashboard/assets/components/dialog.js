/** @file Modal dialogs. The browser traps the focus, closes them on Escape and gives the focus back. */

import { messageOf } from "../core/api.js";
import { fill, h } from "../core/dom.js";
import { routing } from "../core/router.js";
import { button, iconButton } from "./button.js";
import { notice } from "./states.js";

/** @import { Child } from "../core/dom.js" */

/**
 * Shows a `<dialog>` until it closes or the user navigates, and then removes it.
 * @param {HTMLDialogElement} dialog
 */
export function showModal(dialog) {
  const close = () => dialog.close();
  routing.addEventListener("navigate", close);
  dialog.addEventListener("close", () => {
    routing.removeEventListener("navigate", close);
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * Opens a dialog; `close()` on the result ends it. An element with `autofocus` gets the focus.
 * @param {{title: string, body: Child, actions?: Child, wide?: boolean}} content
 */
export function openDialog({ title, body, actions, wide }) {
  const dialog = h("dialog", { class: wide ? "dialog wide" : "dialog", "aria-label": title });
  const close = iconButton("close", "Close", () => dialog.close());
  fill(
    dialog,
    h("header", "dialog-header", h("h2", null, title), close),
    h("div", "dialog-body", body),
    actions && h("footer", "dialog-actions", actions),
  );
  return showModal(dialog);
}

/**
 * Asks before an action and runs it. If `run` throws, the dialog stays and shows why. Enter in a field
 * of `body` confirms. If `run` resolves to an element, the dialog stays and shows that. Resolves to whether
 * the action was done.
 * @param {{title: string, body: Child, confirm: string, danger?: boolean, wide?: boolean, run: () => unknown}} options
 * @returns {Promise<boolean>}
 */
export function confirmDialog({ title, body, confirm, danger, wide, run }) {
  const failure = h("div", { role: "alert" });
  const form = h("form", { class: "stack", onsubmit: submit }, body, failure);
  const kind = danger ? "danger" : "primary";
  const accept = button(confirm, () => form.requestSubmit(), { kind });
  const cancel = button("Cancel", () => dialog.close());
  const dialog = openDialog({ title, body: form, actions: [cancel, accept], wide });
  if (!form.querySelector("[autofocus]")) (danger ? cancel : accept).focus();

  /** @param {SubmitEvent} event */
  async function submit(event) {
    event.preventDefault();
    if (accept.disabled) return;
    accept.disabled = true;
    try {
      const outcome = await run();
      if (!(outcome instanceof Element)) return dialog.close("done");
      dialog.returnValue = "done";
      const done = button("Done", () => dialog.close(), { kind: "primary" });
      form.replaceWith(outcome);
      dialog.querySelector("h2")?.replaceChildren(title.replace(/\?$/, ""));
      cancel.remove();
      accept.replaceWith(done);
      done.focus();
    } catch (error) {
      fill(failure, notice("bad", messageOf(error)));
      failure.scrollIntoView({ block: "nearest" });
      accept.disabled = false;
    }
  }
  return new Promise((resolve) =>
    dialog.addEventListener("close", () => resolve(dialog.returnValue === "done")),
  );
}
