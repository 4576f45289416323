/** @file The page `/create`: objects from YAML, as `kubectl create -f` makes them, after a dry run. */

import { status } from "../components/badge.js";
import { button } from "../components/button.js";
import { confirmDialog } from "../components/dialog.js";
import { emptyState, notice } from "../components/states.js";
import { toast } from "../components/toast.js";
import { api, codeOf, messageOf, request } from "../core/api.js";
import { discover, findResource, resourceOf } from "../core/discovery.js";
import { fill, h, loadStyles } from "../core/dom.js";
import { counted } from "../core/format.js";
import { apiPath, withQuery } from "../core/paths.js";
import { guardLeaving, hrefWith, navigate, objectHref, setTitle } from "../core/router.js";
import { sleep } from "../core/timers.js";
import { FIELD_MANAGER, parseYaml } from "./documents.js";
import { Editor } from "./editor.js";
import { table } from "./parts.js";
import { TEMPLATES, templateOf } from "./templates.js";
import { editorHint } from "./yaml.js";

/** @import { KubeObject } from "../core/paths.js" */

await loadStyles(import.meta.resolve("./object.css"));

/** @param {import("../core/router.js").View} view */
export async function createPage({ root, query, namespace: chosen, at, signal }) {
  setTitle("Create");
  if (at) {
    const action = h("a", { class: "button", href: hrefWith({ at: null }) }, "Back to live");
    return fill(
      root,
      h("h1", "visually-hidden", "Create"),
      emptyState("The past cannot be changed", null, { icon: "history", action }),
    );
  }
  const namespace = chosen || (await (await request("/-/context")).json()).namespace || "default";
  const editor = new Editor("YAML", review);
  const messages = h("div", { class: "editor-messages", role: "alert" });
  let pristine = "";
  /** @param {string} text */
  const load = (text) => {
    if (editor.text !== pristine && !confirm("Discard your unsaved changes?")) return;
    editor.text = text;
    pristine = editor.text;
  };
  const controls = [
    button("Review and create", review, { kind: "primary", icon: "check" }),
    ...sources(query.get("kind"), load),
  ];
  fill(
    root,
    h(
      "header",
      "page-header",
      h("h1", null, "Create"),
      h("span", "muted", `in ${namespace}, unless an object names its namespace`),
    ),
    h(
      "div",
      "page-body fill",
      h("div", "toolbar", controls, h("span", "spacer"), editorHint()),
      messages,
      editor.element,
    ),
  );
  editor.readOnly = false;

  guardLeaving(signal, () => editor.text !== pristine);

  async function review() {
    if (document.querySelector("dialog[open]")) return;
    fill(messages);
    try {
      const created = await reviewAndCreate(await objectsOf(editor.text), namespace);
      const resource = created && resourceOf(created[0]);
      if (!created || !resource) return;
      toast(`Created ${created.length === 1 ? created[0].metadata.name : counted(created.length, "object")}`);
      pristine = editor.text;
      navigate(objectHref(resource, created[0].metadata));
    } catch (error) {
      fill(messages, notice("bad", messageOf(error)));
      editor.pointOut(error);
    }
  }
}

/**
 * The controls that choose a text to start from. Loads the first template at once.
 * @param {string | null} asked the resource of that template
 * @param {(text: string) => void} load
 */
function sources(asked, load) {
  const ids = [asked ?? "", ...Object.keys(TEMPLATES)];
  const kinds = [...new Set(ids.map(findResource))].filter((it) => it !== undefined);
  const template = h(
    "select",
    { class: "input", "aria-label": "Template" },
    kinds.map(({ kind }) => h("option", null, kind)),
  );
  template.onchange = () => load(templateOf(kinds[template.selectedIndex]));
  const file = h("input", { type: "file", hidden: true, accept: ".yaml,.yml,.json" });
  file.onchange = async () => file.files?.[0] && load(await file.files[0].text());
  load(templateOf(kinds[0]));
  return [template, button("Open a file", () => file.click()), file];
}

/** @param {string} text @returns {Promise<KubeObject[]>} */
async function objectsOf(text) {
  const objects = (await parseYaml(text)).flatMap((it) =>
    /List$/.test(it?.kind) && Array.isArray(it.items) ? it.items : [it],
  );
  if (objects.length === 0) throw new Error("The text has no object.");
  const faulty = objects.findIndex(
    (it) => typeof it?.apiVersion !== "string" || typeof it.kind !== "string" || !it.metadata,
  );
  if (faulty >= 0) throw new Error(`Object ${faulty + 1} needs an apiVersion, a kind and metadata.`);
  return objects;
}

/** Resolves to the created objects, or to null if the user cancels. @param {KubeObject[]} objects @param {string} namespace */
async function reviewAndCreate(objects, namespace) {
  const rows = [];
  for (const [index, object] of objects.entries()) {
    const needsEarlier = objects.slice(0, index).some((earlier) => provides(earlier, object, namespace));
    const { metadata } = needsEarlier ? object : await create(object, namespace, true);
    const verdict = needsEarlier ? status("Checked when created", "neutral") : status("Passed", "ok");
    rows.push([object.kind, object.metadata.name ?? "(generated)", metadata.namespace, verdict]);
  }
  /** @type {KubeObject[]} */
  const created = [];
  const isDone = await confirmDialog({
    title: `Create ${counted(objects.length, "object")}?`,
    body: h("div", "card", table(["Kind", "Name", "Namespace", "Dry run"], rows)),
    confirm: "Create",
    wide: true,
    async run() {
      try {
        // A second attempt goes on where the first has failed.
        for (const object of objects.slice(created.length))
          created.push(await create(object, namespace, false));
      } catch (error) {
        throw created.length > 0
          ? new Error(`${messageOf(error)}\nThe ${counted(created.length, "object")} before it now exist.`)
          : error;
      }
    },
  });
  return isDone ? created : null;
}

/** Whether `earlier` is the namespace or the definition that `object` needs. @param {KubeObject} earlier @param {KubeObject} object @param {string} namespace */
function provides(earlier, object, namespace) {
  if (earlier.kind === "Namespace") return earlier.metadata.name === (object.metadata.namespace ?? namespace);
  if (earlier.kind === "ServiceAccount") return object.kind === "Pod";
  return earlier.kind === "CustomResourceDefinition" && earlier.spec?.names?.kind === object.kind;
}

/** @param {KubeObject} object @param {string} namespace @param {boolean} isDryRun @returns {Promise<KubeObject>} */
async function create(object, namespace, isDryRun) {
  // A new definition takes a moment to be served: five seconds in a Kubernetes with several masters.
  for (let attempts = isDryRun ? 1 : 50; !resourceOf(object) && attempts > 0; attempts--) {
    await sleep(isDryRun ? 0 : 300);
    await discover();
  }
  const resource = resourceOf(object);
  if (!resource) throw new Error(`The cluster has no kind ${object.kind} in ${object.apiVersion}.`);
  const path = apiPath(
    { ...resource, version: object.apiVersion.split("/").at(-1) },
    object.metadata.namespace ?? namespace,
  );
  try {
    return await api(
      withQuery(path, { fieldManager: FIELD_MANAGER, fieldValidation: "Strict", dryRun: isDryRun && "All" }),
      { body: object },
    );
  } catch (error) {
    const remedy = codeOf(error) === 409 ? ". To change it, edit it on its own page." : "";
    throw new Error(`${object.kind} ${object.metadata.name ?? ""}: ${messageOf(error)}${remedy}`, {
      cause: error,
    });
  }
}
