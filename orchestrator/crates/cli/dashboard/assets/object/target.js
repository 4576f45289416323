/** @file The object that an action is for, and the writes that actions share. */

import { api } from "../core/api.js";
import { apiPath, withQuery } from "../core/paths.js";
import { FIELD_MANAGER } from "./documents.js";

/** @import { KubeObject, Resource } from "../core/paths.js" */

/** @typedef {{resource: Resource, object: KubeObject}} Target */

/** @param {Target} target @param {string} [subresource] */
export const pathOf = ({ resource, object: { metadata } }, subresource) =>
  apiPath(resource, metadata.namespace, metadata.name, subresource);

/** `Deployment web`. @param {Target} target */
export const titleOf = ({ resource, object }) => `${resource.kind} ${object.metadata.name}`;

/**
 * @param {Target} target
 * @param {unknown} body
 * @param {{type?: "merge" | "strategic-merge" | "json", subresource?: string}} [options]
 */
export function patchTarget(target, body, { type = "merge", subresource } = {}) {
  const path = withQuery(pathOf(target, subresource), { fieldManager: FIELD_MANAGER });
  return api(path, { method: "PATCH", contentType: `application/${type}-patch+json`, body });
}
