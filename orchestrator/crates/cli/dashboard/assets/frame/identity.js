/** @file Who the user is, and in which cluster. */

import { mayI } from "../core/access.js";
import { setReplacements } from "../core/advice.js";
import { api, request } from "../core/api.js";
import { listContexts } from "./clusters.js";

/**
 * @typedef {object} Identity
 * @property {string} context the name of the kubeconfig's context
 * @property {boolean} hasOtherContexts
 * @property {string} server
 * @property {string} user
 * @property {"code" | "token"} login
 * @property {string} namespace the user's own
 * @property {boolean} seesAllNamespaces
 */

/** @returns {Promise<Identity>} */
export async function loadIdentity() {
  const body = { apiVersion: "authentication.k8s.io/v1", kind: "SelfSubjectReview" };
  const [cluster, { login }, review, seesAllNamespaces, contexts] = await Promise.all([
    request("/-/context").then((response) => response.json()),
    request("/-/config").then((response) => response.json()),
    api("/apis/authentication.k8s.io/v1/selfsubjectreviews", { body }).catch(() => null),
    mayI("list", { group: "", plural: "pods" }),
    listContexts(),
  ]);
  const { context, server, namespace, replacements } = cluster;
  setReplacements(replacements);

  const user = review?.status.userInfo.username ?? "";
  const ofAccount = /^system:serviceaccount:([^:]+):/.exec(user)?.[1];
  const isChosen = login === "code" && namespace && namespace !== "default";
  return {
    context: context || "cluster",
    hasOtherContexts: contexts.length > 1,
    server,
    user,
    login,
    namespace: isChosen ? namespace : (ofAccount ?? "default"),
    seesAllNamespaces,
  };
}
