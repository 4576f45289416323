// A session of the official JavaScript client. What it prints is in ../node.txt.

import { createRequire } from "node:module";
import { PassThrough } from "node:stream";
import { text } from "node:stream/consumers";

const k8s = await import(createRequire(`${process.env.CLIENT}/`).resolve("@kubernetes/client-node"));
const namespace = "default";
const config = new k8s.KubeConfig();
config.loadFromDefault();
const core = config.makeApiClient(k8s.CoreV1Api);

/** @returns {Promise<void>} */
async function objects() {
  const labelSelector = "by=node";
  const list = () => core.listNamespacedConfigMap({ namespace, labelSelector });
  const informer = k8s.makeInformer(config, `/api/v1/namespaces/${namespace}/configmaps`, list, labelSelector);
  const events = ["add", "update", "delete"].map(
    (verb) => new Promise((resolve) => informer.on(verb, (object) => resolve(`${verb} ${object.data.a}`))),
  );
  await informer.start();
  const name = "one";
  const body = { metadata: { name, labels: { by: "node" } }, data: { a: "1" } };
  const first = await core.createNamespacedConfigMap({ namespace, body });
  await core.patchNamespacedConfigMap({ namespace, name, body: [{ op: "replace", path: "/data/a", value: "2" }] });
  await core.replaceNamespacedConfigMap({ namespace, name, body: first }).catch((error) => console.log("stale:", error.code));
  await core.deleteNamespacedConfigMap({ namespace, name });
  console.log((await Promise.all(events)).join("\n"));
  await informer.stop();
}

/** @returns {Promise<void>} */
async function apply() {
  const secret = { apiVersion: "v1", kind: "Secret", metadata: { name: "s", namespace }, data: { a: "Yg==" } };
  const api = k8s.KubernetesObjectApi.makeApiClient(config);
  const applied = await api.patch(secret, undefined, undefined, "node", false, k8s.PatchStrategy.ServerSideApply);
  console.log("applied by:", applied.metadata.managedFields[0].manager);
  // The client writes times back with milliseconds.
  const pod = await core.readNamespacedPod({ namespace, name: "box" });
  delete pod.metadata.resourceVersion;
  pod.metadata.labels.by = "node";
  console.log("replaced by:", (await core.replaceNamespacedPod({ namespace, name: "box", body: pod })).metadata.labels.by);
}

/** @returns {Promise<void>} */
async function streams() {
  const log = new PassThrough();
  await new k8s.Log(config).log(namespace, "box", "box", log, { tailLines: 1 });
  console.log("log:", await text(log));

  const terminal = Object.assign(new PassThrough(), { rows: 33, columns: 99 });
  const command = ["sh", "-c", 'until [ "$(stty size 2>&1)" = "33 99" ]; do sleep 0.1; done; stty size; exit 3'];
  const status = await new Promise((resolve) =>
    new k8s.Exec(config).exec(namespace, "box", "box", command, terminal, null, new PassThrough(), true, resolve),
  );
  console.log("exec:", await text(terminal), status.details.causes[0].message);

  const [input, output] = [new PassThrough(), new PassThrough()];
  await new k8s.PortForward(config).portForward(namespace, "box", [80], output, null, input);
  input.write("GET / HTTP/1.0\r\n\r\n");
  let page = "";
  for await (const chunk of output) {
    page += chunk;
    if (/\r\n\r\n.*\n/.test(page)) break;
  }
  console.log("forwarded:", page.split("\r\n\r\n")[1]);
}

await objects();
await apply();
await streams();
process.exit();
