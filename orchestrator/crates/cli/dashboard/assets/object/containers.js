/** @file The containers of a pod or of a template: state, last exit, image, resources and mounts. */

import { badge } from "../components/badge.js";
import { withFlags } from "../core/advice.js";
import { h } from "../core/dom.js";
import { duration } from "../core/format.js";
import { icon } from "../core/icons.js";
import { restartDelay } from "../core/messages.js";
import { objectHref } from "../core/router.js";
import { containersOf, podSpecOf, statusesOf } from "./kinds.js";
import { ago, card, chips, facts, lines, link, mono, muted, shortened } from "./parts.js";

/** @import { Known } from "./subject.js" */

/** What shells and the kernel mean by an exit code. @type {Record<number, string>} */
const EXIT_CODES = {
  126: "not executable",
  127: "command not found",
  134: "SIGABRT",
  137: "SIGKILL",
  139: "SIGSEGV",
  143: "SIGTERM",
};

/** @param {Known} subject @param {boolean} mayExec */
export function containersCard(subject, mayExec) {
  const spec = podSpecOf(subject.view.resource, subject.object);
  if (!spec) return null;
  const title = subject.view.resource.id === "pods" ? "Containers" : "Pod template";
  return card(
    title,
    containersOf(spec).map((container) => drawContainer(subject, spec, container, mayExec)),
  );
}

/** @param {Known} subject @param {any} spec @param {any} container @param {boolean} mayExec */
function drawContainer({ object, view, isLive }, spec, container, mayExec) {
  const { name, image, command = [], args = [], ports, resources = {} } = container;
  const status = statusesOf(object).find((it) => it.name === name);
  const { running, waiting, terminated } = status?.state ?? {};
  const isInit = spec.initContainers?.includes(container);
  const role = isInit
    ? container.restartPolicy === "Always"
      ? "sidecar"
      : "init"
    : spec.ephemeralContainers?.includes(container) && "ephemeral";
  /** @param {"logs" | "terminal"} tab @param {string} label */
  const shortcut = (tab, label) => {
    const href = objectHref(view.resource, object.metadata, { tab, container: name });
    return h(
      "a",
      { class: "button ghost small", href, "aria-label": `${label} of ${name}` },
      icon(tab),
      label,
    );
  };
  const isUnready = running && !status.ready && role !== "init" && role !== "ephemeral";
  const state = isUnready
    ? badge("Not ready", "warn")
    : status && badge(running ? "Running" : ((waiting ?? terminated)?.reason ?? "Waiting"));
  return h(
    "div",
    "container",
    h(
      "div",
      "toolbar",
      h("h3", null, name),
      muted(role),
      state,
      h("span", "spacer"),
      status && shortcut("logs", "Logs"),
      running && isLive && mayExec && shortcut("terminal", "Terminal"),
    ),
    facts({
      Image: mono(image),
      Command: mono(
        shortened([...command, ...args].map((word) => (/^\S+$/.test(word) ? word : `'${word}'`)).join(" ")),
      ),
      Started: ago(running?.startedAt, view.at),
      Waiting: waiting?.message && describeWait(waiting.message),
      Exit: describeExit(terminated, view.at),
      "Last exit": describeExit(status?.lastState?.terminated, view.at),
      Restarts: status?.restartCount > 0 && status.restartCount,
      Ports: chips(
        ports?.map(
          (/** @type {any} */ it) => `${it.name ? `${it.name} ` : ""}${it.containerPort}/${it.protocol}`,
        ),
      ),
      Requests: amounts(resources.requests),
      Limits: amounts(resources.limits),
      Startup: describeProbe(container.startupProbe),
      Readiness: describeProbe(container.readinessProbe),
      Liveness: describeProbe(container.livenessProbe),
      Environment: environment(container, view.namespace),
      Mounts: mounts(container, spec, view.namespace),
    }),
  );
}

/** @param {Record<string, string> | undefined} map */
const amounts = (map) => chips(Object.entries(map ?? {}).map((entry) => entry.join(" ")));

/** @param {any} exit @param {string | null} at */
function describeExit(exit, at) {
  if (!exit) return null;
  const { exitCode, reason, message, startedAt, finishedAt } = exit;
  const meaning = reason === "OOMKilled" ? "out of memory" : EXIT_CODES[exitCode];
  const ran = Date.parse(finishedAt) - Date.parse(startedAt);
  return [
    h(
      "span",
      exitCode ? "toned tone-bad" : null,
      `${reason ?? "Ended"}, code ${exitCode}`,
      meaning && ` (${meaning})`,
    ),
    finishedAt &&
      muted([" · ", ago(finishedAt, at), Date.parse(startedAt) > 0 && `, after ${duration(ran)}`]),
    message && h("pre", "code", message.trimEnd()),
  ];
}

/** @param {any} probe */
function describeProbe(probe) {
  if (!probe) return null;
  const { httpGet, tcpSocket, grpc, exec, periodSeconds } = probe;
  const check = httpGet
    ? `GET :${httpGet.port}${httpGet.path ?? ""}`
    : tcpSocket
      ? `TCP :${tcpSocket.port}`
      : grpc
        ? `gRPC :${grpc.port}`
        : exec?.command?.join(" ");
  return [mono(check), muted(` every ${periodSeconds}s`)];
}

/** @param {any} container @param {string} namespace */
function environment({ env = [], envFrom = [] }, namespace) {
  /** @param {any} source */
  const origin = ({
    secretKeyRef,
    secretRef = secretKeyRef,
    configMapKeyRef,
    configMapRef = configMapKeyRef,
    fieldRef,
    resourceFieldRef,
  }) => {
    if (secretRef) return [muted(" from Secret "), link("secrets", namespace, secretRef.name)];
    if (configMapRef) return [muted(" from ConfigMap "), link("configmaps", namespace, configMapRef.name)];
    return [muted(` from ${fieldRef?.fieldPath ?? resourceFieldRef?.resource ?? "a file"}`)];
  };
  return lines([
    ...envFrom.map((/** @type {any} */ source) => [mono(`${source.prefix ?? ""}*`), origin(source)]),
    ...env.map((/** @type {any} */ { name, value = "", valueFrom }) =>
      valueFrom ? [mono(name), origin(valueFrom)] : mono([muted(`${name}=`), shortened(value)]),
    ),
  ]);
}

/** @param {any} container @param {any} spec @param {string} namespace */
function mounts({ volumeMounts = [] }, { volumes = [] }, namespace) {
  /** @param {any} volume */
  const origin = ({ name, configMap, secret, persistentVolumeClaim: claim, hostPath, ...other }) => {
    if (configMap) return [muted(" ConfigMap "), link("configmaps", namespace, configMap.name)];
    if (secret) return [muted(" Secret "), link("secrets", namespace, secret.secretName)];
    if (claim) return [muted(" claim "), link("persistentvolumeclaims", namespace, claim.claimName)];
    return [muted(hostPath ? ` host's ${hostPath.path}` : ` ${Object.keys(other)[0] ?? name}`)];
  };
  return lines(
    volumeMounts.map((/** @type {any} */ { name, mountPath }) => [
      mono(mountPath),
      origin(volumes.find((/** @type {any} */ it) => it.name === name) ?? { name }),
    ]),
  );
}

/** @param {string} message */
function describeWait(message) {
  const delay = restartDelay(message);
  return delay ? `Up to ${delay} before it restarts` : withFlags(message);
}
