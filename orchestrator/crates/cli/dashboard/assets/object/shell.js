/** @file Finds the running containers of a pod or a workload for the terminal. */

import { emptyState, errorState } from "../components/states.js";
import { builtIn } from "../core/discovery.js";
import { fill, h } from "../core/dom.js";
import { LiveList } from "../core/live.js";
import { showTerminal } from "../terminal/terminal.js";
import { podSelectorOf, statusesOf } from "./kinds.js";

/** @import { KubeObject } from "../core/paths.js" */
/** @import { Known } from "./subject.js" */

const MAX_TARGETS = 100;

/** Opens the terminal as soon as a container runs. @param {HTMLElement} panel @param {Known} subject */
export async function showShell(panel, subject) {
  const { view } = subject;
  const found = new AbortController();
  /** @param {KubeObject[]} pods @param {unknown} [error] */
  const offer = (pods, error) => {
    if (found.signal.aborted) return;
    const targets = pods.flatMap(targetsOf).slice(0, MAX_TARGETS);
    const nothing = emptyState("No container is running", "The terminal opens when one does.", {
      icon: "terminal",
    });
    if (targets.length === 0) return fill(panel, h("div", "card", error ? errorState(error) : nothing));
    found.abort();
    showTerminal(panel, view, targets);
  };
  if (view.resource.id === "pods") return subject.follow(() => offer([subject.object]));
  const signal = AbortSignal.any([view.signal, found.signal]);
  const options = {
    resource: builtIn("pods"),
    namespace: view.namespace,
    labelSelector: podSelectorOf(view.resource, subject.object),
    signal,
  };
  const pods = new LiveList(options, () =>
    offer(
      [...pods.items.values()].filter((pod) => !pod.metadata.deletionTimestamp),
      pods.error,
    ),
  );
  await pods.loaded;
}

/** The pod's default container first, as kubectl chooses it. @param {KubeObject} pod */
function targetsOf(pod) {
  const { namespace = "", name, annotations } = pod.metadata;
  const first = annotations?.["kubectl.kubernetes.io/default-container"] ?? pod.spec.containers[0].name;
  const running = statusesOf(pod)
    .filter(({ state }) => state?.running)
    .map((it) => it.name);
  return running
    .sort((a, b) => Number(b === first) - Number(a === first))
    .map((container) => ({ namespace, pod: name, container }));
}
