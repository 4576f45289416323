/** @file `kubectl debug`: adds an ephemeral container to a running pod, and opens its terminal. */

import { confirmDialog } from "../components/dialog.js";
import { api } from "../core/api.js";
import { fill, h } from "../core/dom.js";
import { preference, setPreference } from "../core/preferences.js";
import { navigate, objectHref } from "../core/router.js";
import { toneOf } from "../core/status.js";
import { sleep } from "../core/timers.js";
import { statusesOf } from "./kinds.js";
import { patchTarget, pathOf } from "./target.js";

/** @import { Target } from "./target.js" */

const POLL_MS = 300;

/** @param {Target} target */
export async function debug(target) {
  const { metadata, spec } = target.object;
  const value = preference("debugImage", "busybox");
  const image = h("input", {
    class: "input mono",
    value,
    required: true,
    autofocus: true,
    spellcheck: "false",
  });
  const options = spec.containers.map((/** @type {any} */ { name }) => h("option", null, name));
  const beside = h("select", "input", options);
  const progress = h(
    "p",
    { class: "muted", role: "status" },
    "It stays in the pod until the pod is deleted.",
  );
  let name = "";
  const isDone = await confirmDialog({
    title: `Debug ${metadata.name}`,
    body: [
      h("label", "field", "An image with a shell", image),
      h("label", "field", "See the processes of", beside),
      progress,
    ],
    confirm: "Start",
    async run() {
      name = `debugger-${Math.random().toString(36).slice(2, 7)}`;
      const { name: targetContainerName, securityContext } = spec.containers[beside.selectedIndex];
      // With the other container's user and limits it passes the same admission, and may read its files.
      const container = {
        name,
        image: image.value.trim(),
        targetContainerName,
        securityContext,
        stdin: true,
        tty: true,
      };
      const body = { spec: { ephemeralContainers: [container] } };
      await patchTarget(target, body, { type: "strategic-merge", subresource: "ephemeralcontainers" });
      fill(progress, `Starting ${name}…`);
      await waitUntilRunning(target, name, () => progress.isConnected).finally(() => fill(progress));
      setPreference("debugImage", container.image);
    },
  });
  if (isDone) navigate(objectHref(target.resource, metadata, { tab: "terminal", container: name }));
}

/** Throws if the container cannot start. @param {Target} target @param {string} name @param {() => boolean} isWanted */
async function waitUntilRunning(target, name, isWanted) {
  while (isWanted()) {
    const status = statusesOf(await api(pathOf(target))).find((it) => it.name === name);
    const { running, waiting, terminated } = status?.state ?? {};
    if (running) return;
    if (terminated)
      throw new Error(`${name} has ended with code ${terminated.exitCode}. Its image must start a shell.`);
    if (waiting && toneOf(waiting.reason ?? "") === "bad")
      throw new Error(`${name} cannot start: ${waiting.message ?? waiting.reason}`);
    await sleep(POLL_MS);
  }
}
