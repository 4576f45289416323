/** @file The kinds of objects that the cluster serves. Loaded before any view is drawn. */

import { api } from "./api.js";

/** @import { Resource } from "./paths.js" */

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/** @type {Map<string, Resource>} */
let byId = new Map();

/** Reads the cluster's discovery documents anew. */
export async function discover() {
  const lists = await Promise.all(["/api", "/apis"].map((path) => api(path, { accept: AGGREGATED })));
  byId = new Map();
  for (const group of lists.flatMap((list) => list.items ?? [])) {
    // Versions come in the order of preference.
    for (const { version, resources } of group.versions ?? []) {
      for (const entry of resources ?? []) {
        const resource = toResource(group.metadata?.name ?? "", version, entry);
        if (resource.kind && !byId.has(resource.id)) byId.set(resource.id, resource);
      }
    }
  }
}

/** @param {string} group @param {string} version @param {any} entry @returns {Resource} */
function toResource(group, version, entry) {
  return {
    id: group ? `${entry.resource}.${group}` : entry.resource,
    group,
    version,
    plural: entry.resource,
    kind: entry.responseKind?.kind,
    namespaced: entry.scope === "Namespaced",
    verbs: entry.verbs ?? [],
    shortNames: entry.shortNames ?? [],
    subresources: (entry.subresources ?? []).map((/** @type {any} */ sub) => sub.subresource),
  };
}

export const allResources = () => [...byId.values()];

export const WORKS = "works.federation.orchestrator.local";

/** Whether the cluster is the hub of a federation, which has no nodes and runs no pods. */
export const isHub = () => byId.has(WORKS);

/**
 * Finds a resource by its ID (`deployments.apps`), or else by its plural or a short name.
 * @param {string} name
 */
export function findResource(name) {
  return byId.get(name) ?? allResources().find((it) => it.plural === name || it.shortNames.includes(name));
}

/**
 * A resource that every cluster has, such as `pods` or `replicasets.apps`.
 * @param {string} id
 */
export function builtIn(id) {
  const resource = byId.get(id);
  if (!resource) throw new Error(`The cluster does not serve ${id}.`);
  return resource;
}

/**
 * The resource of an object, an owner reference or an event's `involvedObject`.
 * @param {{apiVersion?: string, kind?: string, [field: string]: unknown}} reference
 */
export function resourceOf({ apiVersion, kind }) {
  const group = apiVersion?.includes("/") ? apiVersion.split("/")[0] : "";
  return allResources().find((it) => it.kind === kind && (it.group === group || !apiVersion));
}
