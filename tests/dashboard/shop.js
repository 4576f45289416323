/** A small shop for tests and screenshots: some workloads that run, and one for each common way to fail. */

import { apply, busybox, namespace as createNamespace } from "./cluster.js";

const IDLE = "while true; do sleep 3600 & wait; done";

const CRASH = `echo 'level=info msg="starting checkout" version=2.4.1'
echo 'level=info msg="connecting to the database" host=orders-db port=5432'
echo 'level=fatal msg="password authentication failed" user=checkout' >&2
exit 1`;

/** The spec of a pod that runs a shell script. */
export async function podSpec(name, script = IDLE, container = {}) {
  const resources = { requests: { cpu: "25m", memory: "96Mi" } };
  const base = { name, image: await busybox(), command: ["sh", "-c", script], resources };
  return { terminationGracePeriodSeconds: 0, containers: [{ ...base, ...container }] };
}

/** A Deployment, or another kind that has a selector and a template. */
export async function workload(namespace, name, { kind = "Deployment", replicas, script, ...container } = {}) {
  const labels = { app: name };
  const template = { metadata: { labels }, spec: await podSpec(name, script, container) };
  const spec = { replicas, selector: { matchLabels: labels }, template };
  return { apiVersion: "apps/v1", kind, metadata: { namespace, name, labels }, spec };
}

/** The options of `workload` for each failure, by the name of the workload that has it. */
export const FAILURES = {
  checkout: { replicas: 2, script: CRASH },
  recommender: { resources: { requests: { cpu: "4000", memory: "96Mi" } } },
  mailer: { envFrom: [{ secretRef: { name: "smtp-login" } }] },
  search: { image: "search:1.8.0", imagePullPolicy: "Never" },
  reviews: { readinessProbe: { exec: { command: ["cat", "/tmp/ready"] }, periodSeconds: 1 } },
};

/** Creates the shop in a new namespace, with those of `FAILURES` that are named. */
export async function openShop(namespace, failures) {
  await createNamespace(namespace);
  const healthy = {
    storefront: { replicas: 3 },
    cart: { replicas: 2 },
    "orders-db": { kind: "StatefulSet" },
  };
  const all = [...Object.entries(healthy), ...failures.map((name) => [name, FAILURES[name]])];
  await apply(...(await Promise.all(all.map(([name, options]) => workload(namespace, name, options)))));
}
