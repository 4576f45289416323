/** @file `kubectl rollout undo`: back to the pod template of an earlier revision, after a look at the diff. */

import { badge } from "../components/badge.js";
import { confirmDialog } from "../components/dialog.js";
import { notice } from "../components/states.js";
import { toast } from "../components/toast.js";
import { api, messageOf } from "../core/api.js";
import { builtIn } from "../core/discovery.js";
import { fill, h } from "../core/dom.js";
import { apiPath, withQuery } from "../core/paths.js";
import { drawDiff } from "./documents.js";
import { LAST_APPLIED, REVISION, containersOf, isOwnedBy, podSelectorOf } from "./kinds.js";
import { ago, muted } from "./parts.js";
import { patchTarget, pathOf, titleOf } from "./target.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Target } from "./target.js" */

/** @typedef {{number: number, template: any, source: KubeObject}} Revision */

/** The annotations that stay the Deployment's own. */
const KEPT = [
  LAST_APPLIED,
  REVISION,
  `${REVISION}-history`,
  "deployment.kubernetes.io/desired-replicas",
  "deployment.kubernetes.io/max-replicas",
  "deprecated.deployment.rollback.to",
];

/** @param {Target} known */
export async function undo(known) {
  const target = { ...known, object: await api(pathOf(known)) };
  const revisions = await revisionsOf(target);
  if (revisions.length < 2) throw new Error(`${titleOf(target)} has no earlier revision.`);
  let chosen = revisions[1];
  const preview = h("div");
  /** @param {Revision} revision */
  const choose = async (revision) => {
    chosen = revision;
    const diff = await drawDiff(target.object.spec.template, revision.template).catch((error) =>
      notice("warn", messageOf(error)),
    );
    if (chosen === revision) fill(preview, diff ?? notice("info", "The pod template is the same as now."));
  };
  const choices = revisions.map((revision, index) => {
    const {
      number,
      template,
      source: { metadata },
    } = revision;
    const radio = h("input", {
      type: "radio",
      name: "revision",
      checked: index === 1,
      disabled: index === 0,
      onchange: () => choose(revision),
    });
    const about =
      metadata.annotations?.["kubernetes.io/change-cause"] ??
      containersOf(template.spec)
        .map(({ image }) => image)
        .join(", ");
    return h(
      "label",
      "revision",
      radio,
      h("strong", null, `Revision ${number}`),
      index === 0 && badge("Current", "info"),
      h("span", "spacer truncate", about),
      muted(ago(metadata.creationTimestamp, null)),
    );
  });
  await choose(chosen);
  const isDone = await confirmDialog({
    title: `Undo the roll-out of ${titleOf(target)}`,
    body: [
      h("div", { class: "card revisions", role: "radiogroup", "aria-label": "Revisions" }, choices),
      preview,
    ],
    confirm: "Roll back",
    wide: true,
    run: () => rollBack(target, chosen),
  });
  if (isDone) toast(`Rolling ${target.object.metadata.name} back to revision ${chosen.number}`);
}

/** Newest first. @param {Target} target @returns {Promise<Revision[]>} */
async function revisionsOf({ resource, object }) {
  const isDeployment = resource.id === "deployments.apps";
  const kind = builtIn(isDeployment ? "replicasets.apps" : "controllerrevisions.apps");
  /** @type {{items: KubeObject[]}} */
  const { items } = await api(
    withQuery(apiPath(kind, object.metadata.namespace), { labelSelector: podSelectorOf(resource, object) }),
  );
  const revisions = items
    .filter((it) => isOwnedBy(it, object))
    .map((source) => {
      const template = structuredClone((isDeployment ? source : source.data).spec.template);
      delete template.$patch;
      if (isDeployment) delete template.metadata.labels["pod-template-hash"];
      return {
        number: Number(isDeployment ? source.metadata.annotations?.[REVISION] : source.revision),
        template,
        source,
      };
    });
  return revisions.filter(({ number }) => number).sort((a, b) => b.number - a.number);
}

/** @param {Target} target @param {Revision} revision */
function rollBack(target, { template, source }) {
  if (target.resource.id !== "deployments.apps")
    return patchTarget(target, source.data, { type: "strategic-merge" });
  /** @param {KubeObject} object @param {boolean} kept */
  const annotationsOf = (object, kept) =>
    Object.entries(object.metadata.annotations ?? {}).filter(([name]) => KEPT.includes(name) === kept);
  const annotations = Object.fromEntries([
    ...annotationsOf(target.object, true),
    ...annotationsOf(source, false),
  ]);
  const operations = [
    { op: "replace", path: "/spec/template", value: template },
    { op: "replace", path: "/metadata/annotations", value: annotations },
  ];
  return patchTarget(target, operations, { type: "json" });
}
