/** A small shop for tests and screenshots: some workloads that run, and one for each common way to fail. */

import { apply, namespace as createNamespace } from "./cluster.js";
import { script, workload } from "./objects.js";

const IDLE = "while true; do sleep 3600 & wait; done";

const CRASH = `echo 'level=info msg="starting checkout" version=2.4.1'
echo 'level=info msg="connecting to the database" host=orders-db port=5432'
echo 'level=fatal msg="password authentication failed" user=checkout'
exit 1`;

/** Workloads by name. All but `replicas`, `kind` and `text`, a shell script, goes into the container. */
const SHOP = {
  storefront: { replicas: 3 },
  cart: { replicas: 2 },
  "orders-db": { kind: "StatefulSet" },
  checkout: { replicas: 2, text: CRASH },
  recommender: { resources: { requests: { memory: "4Ti" } } },
  mailer: { envFrom: [{ secretRef: { name: "smtp-login" } }] },
  reviews: { readinessProbe: { exec: { command: ["cat", "/tmp/ready"] }, periodSeconds: 1 } },
};

/** Creates the workloads that are named, or all, in a new namespace. */
export async function openShop(namespace, { names = Object.keys(SHOP), requests = { cpu: "10m" } }) {
  await createNamespace(namespace);
  const objects = names.map(async (name) => {
    const { replicas = 1, kind, text = IDLE, ...more } = SHOP[name];
    const resources = { requests };
    return workload(namespace, name, replicas, [await script(name, text, { resources, ...more })], { kind });
  });
  await apply(...(await Promise.all(objects)));
  return namespace;
}
