/** @file The command palette: pages, kinds, commands, and the objects that people look for by name. */

import { copyText } from "../components/toast.js";
import { api } from "../core/api.js";
import { allResources, findResource } from "../core/discovery.js";
import { pluralKind } from "../core/format.js";
import { apiPath, pathAt } from "../core/paths.js";
import { currentQuery, href, navigate, objectHref, tableHref } from "../core/router.js";
import { pickCluster } from "./clusters.js";
import { groupResources } from "./groups.js";
import { copyLoginLink, logOut } from "./login.js";
import { openPicker } from "./picker.js";
import { chosenNamespace, chosenTime, pickNamespace } from "./scope.js";
import { showShortcuts } from "./shortcuts.js";
import { themeCommands } from "./theme.js";

/** @import { IconName } from "../core/icons.js" */
/** @import { KubeObject } from "../core/paths.js" */
/** @import { Identity } from "./identity.js" */
/** @import { Choice } from "./picker.js" */

const METADATA_ONLY = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json";
const MAX_OBJECTS_OF_KIND = 500;

/** @type {Record<string, IconName>} */
const SEARCHED = {
  "deployments.apps": "workload",
  "statefulsets.apps": "workload",
  "daemonsets.apps": "workload",
  "cronjobs.batch": "workload",
  services: "network",
  "ingresses.networking.k8s.io": "network",
  configmaps: "config",
  nodes: "node",
  pods: "pod",
};

/** @param {string} label @param {IconName} icon @param {string} address @param {string} [detail] */
const link = (label, icon, address, detail) => ({ label, icon, detail, run: () => navigate(address) });

/** @param {Identity} identity */
export function openPalette(identity) {
  if (document.querySelector("dialog[open]")) return;
  const kinds = groupResources(allResources()).flatMap(({ icon, resources }) =>
    resources
      .filter((it) => it.id !== "nodes")
      .map((it) => ({ ...link(pluralKind(it), icon, tableHref(it), it.group), aliases: it.shortNames })),
  );
  const add = openPicker({
    title: "Go to",
    placeholder: "Go to a page, a kind or an object…",
    choices: [
      link("Overview", "overview", href("/")),
      link("Nodes", "node", href("/nodes")),
      link("Logs", "logs", href("/logs")),
      { label: "Switch namespace", icon: "namespace", run: () => pickNamespace(identity) },
      { label: "Switch cluster", icon: "node", run: () => pickCluster(identity.context) },
      ...kinds,
      link("Create or update from YAML", "plus", href("/create", { at: null })),
      ...themeCommands(),
      ...accountCommands(identity),
    ],
    fallbacks: (text) => [
      link(`Search pods for “${text}”`, "search", href("/resources/pods", { q: text })),
      link(`Search logs for “${text}”`, "search", href("/logs", { grep: text })),
    ],
  });
  void Promise.all(Object.keys(SEARCHED).map(objectsOf)).then((lists) => add(lists.flat()));
}

/** The objects of a kind; none if the user may not list it. @param {string} id @returns {Promise<Choice[]>} */
async function objectsOf(id) {
  const resource = findResource(id);
  if (!resource) return [];
  const path = pathAt(apiPath(resource, chosenNamespace(currentQuery())), chosenTime(currentQuery()));
  const list = await api(`${path}?limit=${MAX_OBJECTS_OF_KIND}`, { accept: METADATA_ONLY }).catch(() => null);
  return (list?.items ?? []).map((/** @type {KubeObject} */ { metadata }) => {
    const detail = [resource.kind, metadata.namespace].filter(Boolean).join(" · ");
    return link(metadata.name, SEARCHED[id], objectHref(resource, metadata), detail);
  });
}

/** @param {Identity} identity @returns {Choice[]} */
export function accountCommands({ login }) {
  /** @type {Choice} */
  const invite = { label: "Copy a one-time login link", icon: "lock", run: copyLoginLink };
  return [
    { label: "Copy a link to this page", icon: "link", run: () => copyText(location.href, "Link") },
    ...(login === "code" ? [invite] : []),
    { label: "Keyboard shortcuts", icon: "keyboard", run: showShortcuts },
    { label: "Log out", icon: "drain", run: logOut },
  ];
}
