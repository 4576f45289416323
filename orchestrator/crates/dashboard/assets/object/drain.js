/**
 * @file `kubectl drain --ignore-daemonsets`: cordons a node and evicts its pods. An eviction that a
 * disruption budget refuses is tried again for as long as the dialog is open.
 */

import { meter, status } from "../components/badge.js";
import { button } from "../components/button.js";
import { confirmDialog, openDialog } from "../components/dialog.js";
import { notice } from "../components/states.js";
import { ApiError, api, codeOf, messageOf } from "../core/api.js";
import { builtIn } from "../core/discovery.js";
import { h, patch } from "../core/dom.js";
import { counted } from "../core/format.js";
import { LiveList } from "../core/live.js";
import { apiPath, withQuery } from "../core/paths.js";
import { hasEnded } from "../core/pods.js";
import { guardLeaving } from "../core/router.js";
import { oncePerFrame, sleep } from "../core/timers.js";
import { muted, table } from "./parts.js";
import { patchTarget, titleOf } from "./target.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Tone } from "../core/status.js" */
/** @import { Target } from "./target.js" */

/** @typedef {{text: string, tone: Tone, why?: string}} Progress */

const RETRY_MS = 5000;

/** @param {KubeObject} pod */
const controllerOf = (pod) => pod.metadata.ownerReferences?.find((it) => it.controller);
/** @param {KubeObject} pod */
const stays = (pod) =>
  pod.metadata.annotations?.["kubernetes.io/config.mirror"] !== undefined ||
  (controllerOf(pod)?.kind === "DaemonSet" && !hasEnded(pod));
/** @param {KubeObject} pod */
const nameOf = ({ metadata }) => `${metadata.namespace}/${metadata.name}`;

/** What an eviction would lose, for which kubectl wants `--force` and `--delete-emptydir-data`. @type {[string, (pod: KubeObject) => boolean][]} */
const LOSSES = [
  [
    "Evict pods without a controller, which nothing will replace",
    (pod) => !hasEnded(pod) && !controllerOf(pod),
  ],
  [
    "Evict pods with emptyDir volumes, whose data is lost",
    (pod) => !hasEnded(pod) && pod.spec.volumes?.some((/** @type {any} */ it) => it.emptyDir),
  ],
];

/** @param {Target} node */
export async function drain(node) {
  const fieldSelector = `spec.nodeName=${node.object.metadata.name}`;
  /** @returns {Promise<KubeObject[]>} */
  const podsThere = async () => (await api(withQuery(apiPath(builtIn("pods")), { fieldSelector }))).items;
  const all = await podsThere();
  let leaving = all.filter((pod) => !stays(pod));
  const consents = LOSSES.map(([label, applies]) => ({
    label,
    applies,
    box: h("input", { type: "checkbox" }),
  }));
  const refuseLosses = () => {
    const pod = leaving.find((pod) => consents.some(({ applies, box }) => !box.checked && applies(pod)));
    if (pod) throw new Error(`Evicting ${nameOf(pod)} needs your consent, as it loses the pod or its data.`);
  };
  const staying = all.length - leaving.length;
  const isStarted = await confirmDialog({
    title: `Drain ${titleOf(node)}?`,
    body: [
      h(
        "p",
        null,
        `This cordons the node and evicts ${counted(leaving.length, "pod")}, within their disruption budgets.`,
        staying > 0 && ` Static pods and those of DaemonSets stay (${staying}).`,
      ),
      ...consents.map(({ label, applies, box }) => {
        const names = leaving.filter(applies).map(nameOf);
        return (
          names.length > 0 &&
          h("label", "option", box, h("span", null, label, h("br"), muted(names.join(", "))))
        );
      }),
    ],
    confirm: "Drain",
    danger: true,
    async run() {
      refuseLosses();
      await patchTarget(node, { spec: { unschedulable: true } });
      // Pods may have come until the cordon.
      leaving = (await podsThere()).filter((pod) => !stays(pod));
      refuseLosses();
    },
  });
  if (isStarted) evictAll(node, leaving, fieldSelector);
}

/** @param {Target} node @param {KubeObject[]} pods @param {string} fieldSelector */
function evictAll(node, pods, fieldSelector) {
  const running = new AbortController();
  const { signal } = running;
  /** @type {Map<KubeObject, Progress>} */
  const progress = new Map(pods.map((pod) => [pod, { text: "Evicting", tone: "info" }]));
  const [body, actions] = [h("div", "stack"), h("div")];
  const redraw = oncePerFrame(signal, draw);
  const present = new LiveList({ resource: builtIn("pods"), fieldSelector, table: true, signal }, redraw);
  const left = () => pods.filter((pod) => present.state !== "ready" || present.items.has(pod.metadata.uid));

  function draw() {
    const remaining = left();
    const gone = pods.length - remaining.length;
    const rows = remaining.map((pod) => {
      const { text, tone, why } = /** @type {Progress} */ (progress.get(pod));
      return [nameOf(pod), status(text, tone), muted(why)];
    });
    const summary =
      rows.length > 0
        ? [
            h(
              "p",
              null,
              `${gone} of ${counted(pods.length, "pod")} gone. Stopping leaves the node cordoned.`,
            ),
            meter("Evicted", gone / pods.length),
          ]
        : notice("ok", "The node is drained. Uncordon it to let pods return.");
    patch(
      body,
      h("div", { class: "stack drain-summary", role: "status" }, summary),
      rows.length > 0 && h("div", "card", table(["Pod", "State", "Why"], rows)),
    );
    patch(
      actions,
      button(rows.length > 0 ? "Stop" : "Done", () => dialog.close()),
    );
  }

  draw();
  const dialog = openDialog({ title: `Draining ${titleOf(node)}`, body, actions, wide: true });
  dialog.addEventListener("close", () => running.abort());
  guardLeaving(signal, () => left().length > 0);
  for (const pod of pods) void evict(pod, signal, (state) => (progress.set(pod, state), redraw()));
}

/** @param {KubeObject} pod @param {AbortSignal} signal @param {(progress: Progress) => void} report */
async function evict({ metadata: { namespace, name, uid } }, signal, report) {
  const body = {
    apiVersion: "policy/v1",
    kind: "Eviction",
    metadata: { namespace, name },
    deleteOptions: { preconditions: { uid } },
  };
  while (!signal.aborted) {
    try {
      await api(apiPath(builtIn("pods"), namespace, name, "eviction"), { body, signal });
      return report({ text: "Terminating", tone: "info" });
    } catch (error) {
      if (codeOf(error) === 404) return;
      if (!(error instanceof ApiError && error.isTransient))
        return report({ text: "Failed", tone: "bad", why: messageOf(error) });
      report({ text: "Waiting", tone: "warn", why: error.details?.causes?.[0]?.message ?? error.message });
    }
    await sleep(RETRY_MS, signal);
  }
}
