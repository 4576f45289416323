/** @file Asks the cluster what the user may do, so that the page offers nothing that would be refused. */

import { api } from "./api.js";

const REMEMBER_MS = 60_000;

/** @type {Map<string, Promise<boolean>>} */
const answers = new Map();

/**
 * Whether the user may do this. If the cluster does not say, yes: the request itself will tell.
 * @param {string} verb
 * @param {{group: string, plural: string}} resource
 * @param {{namespace?: string, name?: string, subresource?: string}} [target]
 * @returns {Promise<boolean>}
 */
export function mayI(verb, { group, plural }, { namespace, name, subresource } = {}) {
  const resourceAttributes = { verb, group, resource: plural, namespace, name, subresource };
  const key = JSON.stringify(resourceAttributes);
  let answer = answers.get(key);
  if (!answer) {
    answer = review("SelfSubjectAccessReview", { resourceAttributes }).then(
      (status) => status.allowed === true,
      () => true,
    );
    answers.set(key, answer);
    setTimeout(() => answers.delete(key), REMEMBER_MS);
  }
  return answer;
}

/** @typedef {{mayList: (resource: {group: string, plural: string}) => boolean, mayCreate: boolean}} Rights */

/** What is assumed until the cluster has said otherwise. @type {Rights} */
export const ALL_RIGHTS = { mayList: () => true, mayCreate: true };

/**
 * What the user may list in `namespace`, and whether they may create anything, from one request.
 * @param {string} namespace
 * @returns {Promise<Rights>}
 */
export async function rightsIn(namespace) {
  const status = await review("SelfSubjectRulesReview", { namespace }).catch(() => null);
  if (!status || status.incomplete) return ALL_RIGHTS;
  /** @type {{verbs: string[], apiGroups?: string[], resources?: string[], resourceNames?: string[]}[]} */
  const rules = status.resourceRules ?? [];
  /** @param {string[] | undefined} list @param {string} value */
  const has = (list, value) => list?.includes(value) || list?.includes("*");
  const listing = rules.filter((rule) => has(rule.verbs, "list") && !rule.resourceNames?.length);
  const created = rules.filter((rule) => has(rule.verbs, "create")).flatMap((rule) => rule.resources ?? []);
  return {
    mayList: ({ group, plural }) =>
      listing.some((it) => has(it.apiGroups, group) && has(it.resources, plural)),
    mayCreate: created.some((plural) => !plural.startsWith("selfsubject")),
  };
}

/** @param {string} kind @param {object} spec */
async function review(kind, spec) {
  const body = { apiVersion: "authorization.k8s.io/v1", kind, spec };
  return (await api(`/apis/authorization.k8s.io/v1/${kind.toLowerCase()}s`, { body })).status;
}
