/** The cluster of `KUBECONFIG`, as the browser tests prepare and inspect it. */

import { execFile } from "node:child_process";
import { createHash } from "node:crypto";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";

/** How long a test waits, in milliseconds, for what a healthy machine does at once. */
export const PATIENCE = 30_000;

export const REPOSITORY = fileURLToPath(new URL("../..", import.meta.url));

export const ORCHESTRATOR = process.env.ORCHESTRATOR ?? path.join(REPOSITORY, "target/release/orchestrator");

/** A folder that is removed when the tests end. */
export const scratch = fs.mkdtempSync(path.join(os.tmpdir(), "dashboard-"));
process.on("exit", () => fs.rmSync(scratch, { recursive: true }));

/** Runs a program and returns its output. Arguments in a string are split at blanks. */
function run(program, args, input = "") {
  const words = typeof args === "string" ? args.split(/\s+/) : args;
  return new Promise((resolve, reject) => {
    const done = (error, output) => (error ? reject(error) : resolve(output));
    const child = execFile(program, words, { maxBuffer: 1 << 26 }, done);
    // The exit code tells of a program that ends before it has read its input.
    child.stdin.on("error", () => {}).end(input);
  });
}

export const kubectl = (args, input) => run(process.env.KUBECTL ?? "kubectl", args, input);

export const orchestrator = (args, input) => run(ORCHESTRATOR, args, input);

/** An object or a list, such as `get("-n shop deployment/web")`. */
export const get = async (args) => JSON.parse(await kubectl(`get ${args} -o json`));

/** Applies objects. */
export function apply(...items) {
  return kubectl("apply -f -", JSON.stringify({ apiVersion: "v1", kind: "List", items }));
}

/** Waits until `condition` returns something true, and returns that. An exception means "not yet". */
export async function eventually(what, condition) {
  const deadline = Date.now() + PATIENCE;
  for (;;) {
    let cause;
    try {
      const value = await condition();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`never happened: ${what}`, { cause });
    await setTimeout(100);
  }
}

/** Creates a namespace, and waits until pods can be created in it. */
export async function namespace(name) {
  await apply({ apiVersion: "v1", kind: "Namespace", metadata: { name } });
  await eventually(`${name} has its account`, () => get(`-n ${name} serviceaccount/default`));
  return name;
}

/** The token of a new service account that has a cluster role in one namespace and no other right. */
export async function account(namespace, name, role) {
  await kubectl(`-n ${namespace} create serviceaccount ${name}`);
  const subject = `--serviceaccount=${namespace}:${name}`;
  await kubectl(`-n ${namespace} create rolebinding ${name} --clusterrole=${role} ${subject}`);
  return (await kubectl(`-n ${namespace} create token ${name}`)).trim();
}

/** Writes a kubeconfig for the same cluster with a token and a namespace, and returns its path. */
export async function kubeconfigWith(token, namespace) {
  const config = JSON.parse(await kubectl("config view --minify --flatten -o json"));
  config.users[0].user = { token };
  config.contexts[0].context.namespace = namespace;
  const file = path.join(fs.mkdtempSync(path.join(scratch, "user-")), "kubeconfig");
  fs.writeFileSync(file, JSON.stringify(config));
  return file;
}

let imported;

/** Imports an image of Debian's static BusyBox, once, and returns its name. */
export function busybox() {
  imported ??= importBusybox("busybox:test");
  return imported;
}

async function importBusybox(name) {
  const folder = fs.mkdtempSync(path.join(scratch, "image-"));
  const file = (name) => path.join(folder, name);
  for (const name of ["bin", "tmp"]) fs.mkdirSync(file(name));
  fs.copyFileSync("/bin/busybox", file("bin/busybox"));
  for (const applet of (await run("/bin/busybox", "--list")).trim().split("\n")) {
    if (applet !== "busybox") fs.symlinkSync("busybox", file(`bin/${applet}`));
  }
  await run("tar", ["-C", folder, "-cf", file("layer.tar"), "bin", "tmp"]);
  const digest = createHash("sha256")
    .update(fs.readFileSync(file("layer.tar")))
    .digest("hex");
  const rootfs = { type: "layers", diff_ids: [`sha256:${digest}`] };
  const config = { os: "linux", config: { Env: ["PATH=/bin"], Cmd: ["sh"] }, rootfs };
  const manifest = [{ Config: "config.json", RepoTags: [name], Layers: ["layer.tar"] }];
  fs.writeFileSync(file("config.json"), JSON.stringify(config));
  fs.writeFileSync(file("manifest.json"), JSON.stringify(manifest));
  await run("tar", ["-C", folder, "-cf", file("image"), "manifest.json", "config.json", "layer.tar"]);
  await orchestrator(["image", "import", file("image")]);
  return name;
}
