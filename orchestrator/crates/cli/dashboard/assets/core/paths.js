/** @file The shapes of Kubernetes objects, and their paths in the API. */

/**
 * A kind of object, as discovery describes it.
 * @typedef {object} Resource
 * @property {string} id `pods`, `deployments.apps`: its name in addresses, and for kubectl
 * @property {string} group empty for the core group
 * @property {string} version the preferred one
 * @property {string} plural
 * @property {string} kind
 * @property {boolean} namespaced
 * @property {string[]} verbs
 * @property {string[]} shortNames
 * @property {string[]} subresources such as `scale` and `log`
 */

/**
 * @typedef {object} Metadata
 * @property {string} name
 * @property {string} uid
 * @property {string} [namespace]
 * @property {string} [resourceVersion]
 * @property {number} [generation]
 * @property {string} [creationTimestamp]
 * @property {string} [deletionTimestamp]
 * @property {Record<string, string>} [labels]
 * @property {Record<string, string>} [annotations]
 * @property {string[]} [finalizers]
 * @property {any[]} [managedFields]
 * @property {OwnerReference[]} [ownerReferences]
 */

/** @typedef {{apiVersion: string, kind: string, name: string, uid: string, controller?: boolean}} OwnerReference */
/** @typedef {{metadata: Metadata, [field: string]: any}} KubeObject */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */

/**
 * The API path of a collection, an object or a subresource.
 * @param {Pick<Resource, "group" | "version" | "plural" | "namespaced">} resource
 * @param {string} [namespace] empty for all
 * @param {string} [name]
 * @param {string} [subresource]
 */
export function apiPath({ group, version, plural, namespaced }, namespace, name, subresource) {
  const scope = namespaced && namespace ? ["namespaces", namespace] : [];
  const segments = [...(group ? ["apis", group] : ["api"]), version, ...scope, plural, name, subresource];
  return segments.map((segment) => (segment ? `/${encodeURIComponent(segment)}` : "")).join("");
}

/**
 * The path that reads `path` as it was at the time `at`; `path` itself if there is no such time.
 * @param {string} path
 * @param {string | null | undefined} at
 */
export function pathAt(path, at) {
  return at ? `/orchestrator/v1/at/${at}${path}` : path;
}

/**
 * Appends a query to a path that has none, without the parameters that are empty or false.
 * @param {string} path
 * @param {Query} query
 */
export function withQuery(path, query) {
  const present = Object.entries(query).filter(([, value]) => value || value === 0);
  const text = present.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join("&");
  return text ? `${path}?${text.replaceAll("%3A", ":")}` : path;
}
