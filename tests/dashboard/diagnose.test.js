/** What the overview finds wrong. These need neither a browser nor a cluster. */

import assert from "node:assert/strict";
import test from "node:test";

import { explain } from "../../orchestrator/crates/dashboard/assets/overview/diagnose.js";
import { Problems } from "../../orchestrator/crates/dashboard/assets/overview/problems.js";

const NOW = Date.parse("2026-06-01T12:00:00Z");
const ago = (seconds) => new Date(NOW - seconds * 1000).toISOString();

function object(kind, name, status, metadata, spec = {}) {
  return {
    kind,
    metadata: { name, uid: name, namespace: "shop", creationTimestamp: ago(5), ...metadata },
    spec,
    status,
  };
}

/** A pod whose one container has this status. */
function pod(container, status, metadata) {
  const conditions = [{ type: "Ready", status: container.ready ? "True" : "False" }];
  const containerStatuses = [{ name: "app", image: "app:v2", restartCount: 0, ...container }];
  const spec = { containers: [{ name: "app", resources: { limits: { memory: "64Mi" } } }] };
  return object("Pod", "web", { phase: "Running", conditions, containerStatuses, ...status }, metadata, spec);
}

const waiting = (reason, message) => ({ state: { waiting: { reason, message } } });
const exited = (exitCode, more) => ({
  terminated: { exitCode, startedAt: ago(30), finishedAt: ago(10), ...more },
});
const looping = (exit) => ({ ...waiting("CrashLoopBackOff"), restartCount: 4, lastState: exit });
const runningFor = (seconds) => ({ state: { running: { startedAt: ago(seconds) } } });
const running = runningFor(2);
const condition = (type, status, reason, message) => ({ conditions: [{ type, status, reason, message }] });
const warning = (reason, message, count = 1) => ({
  type: "Warning",
  reason,
  message,
  count,
  lastTimestamp: ago(12),
});

/** The finding in one line. */
function told(object, ...events) {
  const finding = explain(object, events, NOW);
  return (
    finding &&
    [finding.tone, finding.reason, finding.why, finding.message, finding.hint].filter(Boolean).join(" | ")
  );
}

test("what is healthy, done or on its way is no finding", () => {
  for (const fine of [
    pod({ ...running, ready: true }),
    pod({
      ...runningFor(3500),
      ready: true,
      restartCount: 9,
      lastState: exited(1, { finishedAt: ago(3600) }),
    }),
    pod(running),
    pod(waiting("ContainerCreating"), { phase: "Pending" }),
    pod({ state: exited(0) }, { phase: "Succeeded" }),
    pod({ state: exited(137) }, {}, { deletionTimestamp: ago(1) }),
    pod({}, condition("PodScheduled", "False", "SchedulingGated")),
    object(
      "PersistentVolumeClaim",
      "data",
      { phase: "Pending" },
      { creationTimestamp: ago(900) },
      { storageClassName: "local" },
    ),
    object("Deployment", "web", condition("Progressing", "True", "ReplicaSetUpdated")),
    object("constructor", "odd", {}),
  ]) {
    assert.equal(told(fine), null, JSON.stringify(fine));
  }
  assert.equal(told(pod(running), warning("Unhealthy", "Readiness probe failed: refused", 2)), null);
});

test("a container that keeps ending is explained by how it ended", () => {
  assert.equal(
    told(pod(looping(exited(127)))),
    "bad | CrashLoopBackOff | Container app exited with code 127 and has restarted 4 times. | Code 127 means that the command was not found in the image.",
  );
  assert.match(
    told(pod(looping(exited(137, { reason: "OOMKilled" })))),
    /^bad \| OOMKilled .* Its limit is 64Mi/,
  );
  assert.match(told(pod(looping(exited(0)))), /belongs in a Job/);
  assert.match(
    told(pod(looping(exited(128, { reason: "StartError", message: "no such file" })))),
    /cannot be started.*no such file/,
  );
  const probe = warning("Unhealthy", "Liveness probe failed: status 500");
  assert.match(told(pod(looping(exited(137))), probe), /fails its liveness probe .* status 500/);
  assert.match(told(pod(looping(exited(1))), probe), /exited with code 1/);
  assert.match(told(pod({ ...looping(exited(1)), ...running, ready: true })), /^bad \| CrashLoopBackOff/);
  assert.match(told(pod({ ...looping(exited(1)), ...runningFor(120), ready: true })), /^warn \| Restarting/);
});

test("the log to read is that of the run that failed", () => {
  assert.equal(explain(pod(looping(exited(1))), [], NOW).previous, true);
  assert.equal(explain(pod({ state: exited(1) }), [], NOW).previous, false);
});

test("a pod that cannot start names the obstacle", () => {
  const pull = warning("Failed", 'Failed to pull image "app:v2": manifest unknown');
  assert.match(
    told(pod(waiting("ImagePullBackOff", "Back-off")), pull),
    /app:v2 cannot be pulled. \| manifest unknown/,
  );
  assert.match(
    told(pod(waiting("CreateContainerConfigError", 'secret "a" not found'))),
    /secret "a" not found/,
  );
  const creating = pod(waiting("ContainerCreating"), { phase: "Pending" });
  assert.match(told(creating, warning("FailedMount", "no configmap")), /^bad \| FailedMount .* no configmap/);
  const full = condition(
    "PodScheduled",
    "False",
    "Unschedulable",
    "1 Insufficient cpu. preemption: no victims",
  );
  assert.match(told(pod({}, full)), /^bad \| Unschedulable .* 1 Insufficient cpu.$/);
  assert.match(
    told(pod(running), warning("Unhealthy", "Readiness probe failed: 503", 3)),
    /gets no traffic.*503/,
  );
  assert.match(
    told(pod(running, {}, { deletionTimestamp: ago(300), finalizers: ["a.io/b"] })),
    /waits for a.io\/b/,
  );
});

test("nodes, roll-outs, jobs and claims are explained", () => {
  assert.match(told(object("Node", "a", condition("Ready", "Unknown"))), /^bad .* stopped reporting/);
  assert.match(told(object("Node", "a", condition("DiskPressure", "True"))), /^warn \| DiskPressure/);
  assert.match(
    told(object("Deployment", "a", condition("Progressing", "False", "ProgressDeadlineExceeded"))),
    /stuck/,
  );
  assert.match(
    told(object("Deployment", "a", condition("ReplicaFailure", "True", "", "exceeded quota"))),
    /quota/,
  );
  const refused = warning("FailedCreate", "forbidden");
  assert.match(told(object("StatefulSet", "a", { replicas: 1 }, {}, { replicas: 2 }), refused), /forbidden/);
  assert.equal(told(object("StatefulSet", "a", { replicas: 2 }, {}, { replicas: 2 }), refused), null);
  assert.match(told(object("Job", "a", condition("Failed", "True", "DeadlineExceeded"))), /DeadlineExceeded/);
  const claim = object("PersistentVolumeClaim", "a", { phase: "Pending" });
  assert.match(told(claim, warning("ProvisioningFailed", 'class "fast" not found')), /no volume.*"fast"/);
});

function problemsOf(...objects) {
  const problems = new Problems();
  for (const it of objects) problems.setObject(it.metadata.uid, it, NOW);
  return problems;
}

const ownedBy = (name, kind, owner) => ({
  name,
  uid: name,
  labels: { "pod-template-hash": "5d4f" },
  ownerReferences: [{ kind, name: owner, uid: owner, controller: true }],
});

test("the pods of a workload are one problem, behind that of a node", () => {
  const problems = problemsOf(
    object("Deployment", "web", condition("Progressing", "False", "ProgressDeadlineExceeded")),
    pod(looping(exited(2)), {}, ownedBy("web-b", "ReplicaSet", "web-5d4f")),
    pod(looping(exited(1)), {}, ownedBy("web-a", "ReplicaSet", "web-5d4f")),
    pod({}, { phase: "Failed", reason: "Evicted" }, ownedBy("web-c", "ReplicaSet", "web-5d4f")),
    object("Node", "n1", condition("Ready", "False")),
  );
  const [node, web, ...rest] = problems.list([]);
  assert.deepEqual([node.subject.name, web.key, web.pods, rest], ["n1", "Deployment/shop/web", 2, []]);
  assert.deepEqual([web.source.metadata.name, web.consequence.why], ["web-a", "The roll-out is stuck."]);
});

test("an event or time alone makes and ends a problem", () => {
  const problems = problemsOf(pod(waiting("ContainerCreating"), { phase: "Pending" }));
  const reasons = () => problems.list([]).map((it) => it.finding.reason);
  problems.setEvent("e", { ...warning("FailedMount", "no secret"), involvedObject: { uid: "web" } }, NOW);
  assert.deepEqual(reasons(), ["FailedMount"]);
  problems.setEvent("e", undefined, NOW);
  assert.deepEqual(reasons(), []);
  problems.review(NOW + 120_000);
  assert.deepEqual(reasons(), ["Pending"]);
  problems.setObject("web", undefined, NOW);
  assert.deepEqual(reasons(), []);
});

test("a failed run of a CronJob counts until a later one has ended", () => {
  const run = (name, age, status) =>
    object("Job", name, status, { ...ownedBy(name, "CronJob", "nightly"), creationTimestamp: ago(age) });
  const failed = run("first", 200, condition("Failed", "True"));
  const count = (...jobs) => problemsOf(...jobs).list(jobs).length;
  assert.equal(count(failed, run("second", 100, { active: 1 })), 1);
  assert.equal(
    count(failed, run("second", 100, { ...condition("Complete", "True"), completionTime: ago(1) })),
    0,
  );
});
