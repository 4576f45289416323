/** @file An object as YAML. It follows the cluster, except while the user edits it. */

import { button } from "../components/button.js";
import { notice } from "../components/states.js";
import { copyText, toast } from "../components/toast.js";
import { mayI } from "../core/access.js";
import { messageOf } from "../core/api.js";
import { fill, h, patch } from "../core/dom.js";
import { withoutPatch } from "../core/messages.js";
import { guardLeaving, setQuery } from "../core/router.js";
import { saveFile } from "../logs/download.js";
import { toYaml } from "./documents.js";
import { Editor } from "./editor.js";
import { LAST_APPLIED } from "./kinds.js";
import { isEqual } from "./merge.js";
import { editablePart, reviewAndSave } from "./save.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Known } from "./subject.js" */

/** @param {HTMLElement} panel @param {Known} subject */
export async function showYaml(panel, subject) {
  const { resource, namespace, name } = subject.view;
  const mayEdit = resource.verbs.includes("patch") && (await mayI("patch", resource, { namespace, name }));
  await new YamlTab(panel, subject, mayEdit).start();
}

export const editorHint = () =>
  h(
    "span",
    "muted editor-hint",
    h("kbd", null, "Tab"),
    " indents; ",
    h("kbd", null, "Esc"),
    " then ",
    h("kbd", null, "Tab"),
    " leaves the editor",
  );

class YamlTab {
  /** The object and its text when the edit began. @type {{base: KubeObject, text: string} | null} */
  #edit = null;
  #hidesValues;
  #failure = "";
  #isReviewing = false;
  /** Counts requests for YAML, of which only the last may be shown. */
  #turn = 0;
  #toolbar = h("div", "toolbar");
  #messages = h("div", { class: "editor-messages", role: "alert" });
  #editor = new Editor("YAML", () => this.#review());
  #subject;
  #mayEdit;

  /** @param {HTMLElement} panel @param {Known} subject @param {boolean} mayEdit */
  constructor(panel, subject, mayEdit) {
    this.#subject = subject;
    this.#mayEdit = mayEdit;
    this.#hidesValues = subject.view.resource.id === "secrets";
    fill(panel, this.#toolbar, this.#messages, this.#editor.element);
    guardLeaving(subject.view.signal, () => this.#isChanged);
  }

  get #isChanged() {
    return this.#edit !== null && this.#edit.text !== this.#editor.text;
  }

  async start() {
    const { view, isLive } = this.#subject;
    // A link alone does not uncover a Secret.
    await (view.query.has("edit") && isLive && this.#mayEdit && !this.#hidesValues
      ? this.#beginEdit()
      : this.#refresh());
    this.#subject.follow(() => this.#refresh());
  }

  async #refresh() {
    this.#draw();
    if (this.#edit) return;
    const turn = ++this.#turn;
    const text = await toYaml(shownPart(this.#subject.object, this.#hidesValues)).catch((error) =>
      this.#fail(error),
    );
    if (text && turn === this.#turn) this.#editor.text = text;
  }

  async #beginEdit() {
    const base = editablePart(this.#subject.view.resource, this.#subject.object);
    const text = await toYaml(base).catch((error) => this.#fail(error));
    if (!text) return;
    this.#turn++;
    this.#editor.text = text;
    this.#edit = { base, text: this.#editor.text };
    this.#draw();
    this.#editor.focus();
  }

  #endEdit() {
    this.#edit = null;
    this.#failure = "";
    setQuery({ edit: null });
    void this.#refresh();
  }

  async #review() {
    if (!this.#edit || this.#isReviewing) return;
    this.#isReviewing = true;
    this.#failure = "";
    this.#draw();
    const isSaved = await reviewAndSave(this.#subject, this.#edit.base, this.#editor.text).catch((error) =>
      this.#fail(error),
    );
    this.#isReviewing = false;
    if (!isSaved) return;
    toast(`Saved ${this.#subject.view.name}`);
    this.#endEdit();
  }

  /** @param {unknown} error */
  #fail(error) {
    this.#failure = withoutPatch(messageOf(error));
    this.#editor.pointOut(error);
    this.#draw();
  }

  #draw() {
    const { object, view, isLive } = this.#subject;
    const spacer = h("span", "spacer");
    const cancel = () => (!this.#isChanged || confirm("Discard your unsaved changes?")) && this.#endEdit();
    const reveal = () => ((this.#hidesValues = !this.#hidesValues), this.#refresh());
    const editing = () => [
      button("Review and save", () => this.#review(), { kind: "primary", icon: "check" }),
      button("Cancel", cancel),
      spacer,
      editorHint(),
    ];
    const reading = () => [
      this.#mayEdit && isLive && button("Edit", () => this.#beginEdit(), { icon: "edit" }),
      view.resource.id === "secrets" &&
        button(this.#hidesValues ? "Show values" : "Hide values", reveal, { icon: "eye" }),
      spacer,
      !this.#hidesValues &&
        button("Copy", () => copyText(this.#editor.text, "YAML"), { icon: "copy", kind: "ghost" }),
      !this.#hidesValues &&
        button("Download", () => saveFile(`${view.name}.yaml`, [this.#editor.text]), {
          icon: "download",
          kind: "ghost",
        }),
    ];
    const isOutdated = this.#edit && !isEqual(this.#edit.base, editablePart(view.resource, object));
    this.#editor.readOnly = !this.#edit;
    patch(this.#toolbar, this.#edit ? editing() : reading());
    patch(
      this.#messages,
      this.#failure && notice("bad", this.#failure),
      isOutdated &&
        notice(
          "info",
          "Someone else has changed this object. Your text stays as it is, and saving changes only the fields that you edit.",
        ),
    );
  }
}

/** What `kubectl get -o yaml` shows, or that without a Secret's values. @param {KubeObject} object @param {boolean} hidesValues */
function shownPart(object, hidesValues) {
  const copy = structuredClone(object);
  delete copy.metadata.managedFields;
  if (!hidesValues) return copy;
  for (const key of Object.keys(copy.data ?? {})) copy.data[key] = "(hidden)";
  if (copy.metadata.annotations?.[LAST_APPLIED]) copy.metadata.annotations[LAST_APPLIED] = "(hidden)";
  return copy;
}
