/**
 * @file Saves an edit as `kubectl edit` does, as a patch of what the user changed, after a dry run and a
 * look at the diff. What others changed meanwhile stays, and a field that both changed is pointed out.
 */

import { confirmDialog } from "../components/dialog.js";
import { notice } from "../components/states.js";
import { api, codeOf } from "../core/api.js";
import { h } from "../core/dom.js";
import { withQuery } from "../core/paths.js";
import { FIELD_MANAGER, drawDiff, parseYaml } from "./documents.js";
import { drawChange } from "./history.js";
import { isEqual, merge, mergePatch } from "./merge.js";
import { unreadableKeys } from "./values.js";

/** @import { KubeObject, Resource } from "../core/paths.js" */
/** @import { Conflict } from "./merge.js" */
/** @import { Subject } from "./subject.js" */

const ATTEMPTS = 5;

/** An object without the fields that only the cluster writes. @param {Resource} resource @param {KubeObject} object */
export function editablePart(resource, object) {
  const copy = structuredClone(object);
  if (resource.subresources.includes("status")) delete copy.status;
  for (const field of /** @type {const} */ (["managedFields", "resourceVersion", "generation"]))
    delete copy.metadata?.[field];
  return copy;
}

/**
 * Resolves to whether the edit was saved. Throws if the text or the dry run has an error.
 * @param {Subject} subject
 * @param {KubeObject} base the editable part when the edit began
 * @param {string} text
 */
export async function reviewAndSave(subject, base, text) {
  const { resource, name } = subject.view;
  const mine = editablePart(resource, await parseOne(text, base));
  const { theirs, conflicts, result } = await write(subject, base, mine, null);
  const diff = await drawDiff(theirs, editablePart(resource, result));
  if (!diff) throw new Error("There is nothing to save: the cluster would keep the object as it is.");
  const changes = conflicts.map(({ path, theirs, mine }) => drawChange({ path, old: theirs, new: mine }));
  const remark =
    conflicts.length > 0
      ? notice(
          "warn",
          "Someone else changed these fields while you were editing. Saving replaces their values with yours.",
          h("dl", "changes", changes),
        )
      : notice(
          "ok",
          "The dry run passed.",
          !isEqual(base, theirs) && " Someone else changed other fields meanwhile, and those changes stay.",
        );
  const garbled = base64Warning(theirs, result);
  return confirmDialog({
    title: `Save ${resource.kind} ${name}?`,
    body: [remark, garbled, diff],
    confirm: conflicts.length > 0 ? "Overwrite" : garbled ? "Save as binary" : "Save",
    danger: conflicts.length > 0 || garbled !== null,
    wide: true,
    run: () => write(subject, base, mine, theirs),
  });
}

/**
 * Saves without a dry run. Throws if someone else has changed the same field since `base`.
 * @param {Subject} subject
 * @param {KubeObject} base
 * @param {KubeObject} mine
 */
export const saveUnreviewed = (subject, base, mine) => write(subject, base, mine, base);

/** Points out a Secret's new values that may be plain text. @param {KubeObject | null} before @param {KubeObject} after */
export function base64Warning(before, after) {
  const keys = unreadableKeys(before, after);
  if (keys.length === 0) return null;
  return notice(
    "warn",
    h("strong", null, `${keys.join(", ")} would be stored as binary data. `),
    "A value under data is read as base64. Write plain text under stringData instead.",
  );
}

/** @param {string} text @param {KubeObject} base @returns {Promise<KubeObject>} */
async function parseOne(text, base) {
  const documents = await parseYaml(text);
  if (documents.length !== 1) throw new Error(`The text must have one object, and has ${documents.length}.`);
  /** @param {any} object */
  const identity = (object) => [
    object?.apiVersion,
    object?.kind,
    object?.metadata?.namespace,
    object?.metadata?.name,
  ];
  if (isEqual(identity(documents[0]), identity(base))) return documents[0];
  throw new Error(
    "The apiVersion, kind, namespace and name cannot change. To make another object, use Create.",
  );
}

/**
 * Patches the present object, on the condition that it is still the one that was read.
 * @param {Subject} subject
 * @param {KubeObject} base
 * @param {KubeObject} mine
 * @param {KubeObject | null} reviewed the object that the diff was made against; null for a dry run
 */
async function write({ path, view: { resource } }, base, mine, reviewed) {
  const target = withQuery(path, {
    fieldManager: FIELD_MANAGER,
    fieldValidation: "Strict",
    dryRun: !reviewed && "All",
  });
  for (let attempt = 1; ; attempt++) {
    const present = await api(path);
    if (present.metadata.uid !== base.metadata.uid)
      throw new Error("The object was deleted and created again. Copy your text, and edit the new one.");
    const theirs = editablePart(resource, present);
    /** @type {Conflict[][]} */
    const [conflicts, unseen] = [[], []];
    const merged = merge(base, mine, theirs, conflicts);
    if (reviewed) merge(reviewed, merged, theirs, unseen);
    if (unseen.length > 0)
      throw new Error(
        `Someone else has just changed ${unseen[0].path}. Nothing was saved: cancel, and review again.`,
      );
    const patch = mergePatch(theirs, merged);
    const body = {
      ...patch,
      metadata: { ...patch.metadata, resourceVersion: present.metadata.resourceVersion },
    };
    try {
      const result = await api(target, {
        method: "PATCH",
        contentType: "application/merge-patch+json",
        body,
      });
      return { theirs, conflicts, result };
    } catch (error) {
      if (codeOf(error) !== 409 || attempt === ATTEMPTS) throw error;
    }
  }
}
