/** @file What objects of the built-in kinds have to do with pods and requests. */

/** @import { KubeObject, Resource } from "../core/paths.js" */

/** The kinds that run pods from a template. */
export const WORKLOADS = [
  "deployments.apps",
  "statefulsets.apps",
  "daemonsets.apps",
  "replicasets.apps",
  "replicationcontrollers",
  "jobs.batch",
  "cronjobs.batch",
];

/** The kinds that lead requests from outside to Services. */
export const ROUTING = [
  "ingresses.networking.k8s.io",
  ...["gateways", "listenersets", "httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes"].map(
    (plural) => `${plural}.gateway.networking.k8s.io`,
  ),
];

/** Those whose requests the proxy counts. */
export const MEASURED_ROUTES = ROUTING.filter((id) => /^(ingresses|httproutes|grpcroutes)\./.test(id));

/** The spec of a pod, or of the pods of a workload. @param {Resource} resource @param {KubeObject | null} object */
export function podSpecOf({ id }, object) {
  if (id === "pods") return object?.spec;
  return WORKLOADS.includes(id) ? (object?.spec?.jobTemplate ?? object)?.spec?.template?.spec : undefined;
}

/** All containers of a pod's spec, in the order in which they start. @param {any} spec @returns {any[]} */
export const containersOf = (spec) =>
  [spec?.initContainers, spec?.containers, spec?.ephemeralContainers].flatMap((list) => list ?? []);

/** The statuses of all containers of a pod. @param {KubeObject} pod @returns {any[]} */
export const statusesOf = ({ status }) =>
  [status?.initContainerStatuses, status?.containerStatuses, status?.ephemeralContainerStatuses].flatMap(
    (list) => list ?? [],
  );

/** The requirements of a label selector, or of a plain map of labels, as texts. @param {any} selector @returns {string[]} */
export function requirementsOf(selector) {
  const isMap = Object.values(selector ?? {}).every((value) => typeof value === "string");
  const labels = Object.entries((isMap ? selector : selector.matchLabels) ?? {}).map(
    ([key, value]) => `${key}=${value}`,
  );
  /** @type {{key: string, operator: string, values?: string[]}[]} */
  const expressions = (!isMap && selector.matchExpressions) || [];
  return labels.concat(
    expressions.map(({ key, operator, values }) =>
      values?.length
        ? `${key} ${operator.toLowerCase()} (${values.join(",")})`
        : operator === "Exists"
          ? key
          : `!${key}`,
    ),
  );
}

/** The label selector with which an object chooses pods; empty if it has none. @param {Resource} resource @param {KubeObject | null} object */
export function podSelectorOf({ id }, object) {
  const selects = [
    ...WORKLOADS,
    "services",
    "poddisruptionbudgets.policy",
    "networkpolicies.networking.k8s.io",
  ].includes(id);
  return selects ? requirementsOf(object?.spec?.selector ?? object?.spec?.podSelector).join(",") : "";
}

/** @param {KubeObject} object @param {KubeObject} owner */
export const isOwnedBy = (object, owner) =>
  Boolean(object.metadata.ownerReferences?.some(({ uid }) => uid === owner.metadata.uid));

export const REVISION = "deployment.kubernetes.io/revision";
export const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";
