/** What the overview finds wrong. These need neither a browser nor a cluster. */

import assert from "node:assert/strict";
import test from "node:test";

import { session } from "../../orchestrator/crates/cli/dashboard/assets/core/api.js";
import { explain } from "../../orchestrator/crates/cli/dashboard/assets/overview/diagnose.js";
import { PodFindings } from "../../orchestrator/crates/cli/dashboard/assets/overview/pod-findings.js";
import { Problems } from "../../orchestrator/crates/cli/dashboard/assets/overview/problems.js";
import { Surveys, pauseAfter } from "../../orchestrator/crates/cli/dashboard/assets/overview/surveys.js";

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

/** A pod for which the mock server finds `reason`. The real rules are tested in the crate pod-health. */
const pod = (reason, metadata, phase = "Running") => object("Pod", "web", { phase, reason }, metadata);

const condition = (type, status, reason, message) => ({ conditions: [{ type, status, reason, message }] });
const warning = (reason, message, count = 1) => ({
  metadata: {},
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
  const tone = (usage) => explain({ ...claim, status: { phase: "Bound" } }, [], NOW, usage)?.tone;
  const usages = [{ used: 1e9 }, ...[89, 90, 99].map((used) => ({ used, capacity: 100 }))];
  assert.deepEqual(usages.map(tone), [undefined, undefined, "warn", "bad"]);
});

/** Problems with a mock of the dashboard's server. `server.requests` has the number of pods in each. */
function problemsOf(t, ...objects) {
  const server = { now: NOW, requests: [], isAway: false };
  t.mock.method(session, "key", () => null);
  t.mock.method(globalThis, "fetch", async (_, { body }) => {
    if (server.isAway) throw new Error("refused");
    const { now, pods } = JSON.parse(body);
    server.requests.push(pods.length);
    const answers = pods.map(({ pod, events }) => {
      const reason = pod.status.reason ?? events[0]?.reason ?? (now > NOW && "Pending");
      return { finding: reason ? { tone: "bad", reason } : null, isSettled: !!reason };
    });
    return { ok: true, json: async () => answers };
  });
  const findings = new PodFindings(new AbortController().signal, () => server.now, t.mock.fn());
  const problems = new Problems(findings);
  for (const each of objects) problems.setObject(each.metadata.uid, each, NOW);
  const list = async (explanations, namespace) => {
    await findings.pending;
    return problems.list([], explanations, namespace);
  };
  return { problems, findings, server, list };
}

const ownedBy = (name, kind, owner) => ({
  name,
  uid: name,
  labels: { "pod-template-hash": "5d4f" },
  ownerReferences: [{ kind, name: owner, uid: owner, controller: true }],
});

/** What the mock server's `why` says about an object. */
const explained = (source, cause, more) => ({
  source,
  findings: [{ cause, details: [], remedies: [] }],
  text: cause,
  isFault: true,
  ...more,
});

test("the pods of a workload are one problem, behind that of a node", async (t) => {
  const { list } = problemsOf(
    t,
    pod("Error", ownedBy("web-b", "ReplicaSet", "web-5d4f")),
    pod("Error", ownedBy("web-a", "ReplicaSet", "web-5d4f")),
    pod("Evicted", ownedBy("web-c", "ReplicaSet", "web-5d4f"), "Failed"),
    object("Node", "n1", condition("Ready", "False")),
  );
  const [node, web, ...rest] = await list([explained(object("Deployment", "web"), "It is stuck.")]);
  assert.deepEqual([node.subject.name, web.key, web.pods, rest], ["n1", "Deployment/shop/web", 2, []]);
  assert.deepEqual([web.source.metadata.name, web.consequence.why], ["web-a", "It is stuck."]);
});

test("an event or time alone makes and ends a problem", async (t) => {
  const { problems, server, list } = problemsOf(t, pod());
  const reasons = async () => (await list()).map((problem) => problem.finding.reason);
  problems.setEvent("e", { ...warning("FailedMount", "no secret"), involvedObject: { uid: "web" } }, NOW);
  assert.deepEqual(await reasons(), ["FailedMount"]);
  problems.setEvent("e", undefined, NOW);
  assert.deepEqual(await reasons(), []);
  server.now += 120_000;
  problems.review();
  assert.deepEqual(await reasons(), ["Pending"]);
  problems.setObject("web", undefined, NOW);
  assert.deepEqual(await reasons(), []);
});

test("a failed run of a CronJob counts until a later one has ended", async (t) => {
  const run = (name, age, status) =>
    object("Job", name, status, { ...ownedBy(name, "CronJob", "nightly"), creationTimestamp: ago(age) });
  const failed = run("first", 200, condition("Failed", "True"));
  const { problems, findings } = problemsOf(t, pod("Error", ownedBy("first-a", "Job", "first"), "Failed"));
  await findings.pending;
  const count = (...jobs) => problems.list(jobs).length;
  assert.equal(count(failed, run("second", 100, { active: 1 })), 1);
  assert.equal(
    count(failed, run("second", 100, { ...condition("Complete", "True"), completionTime: ago(1) })),
    0,
  );
});

test("pods are asked about in batches, again after a failure, and not without need", async (t) => {
  const failing = Array.from({ length: 450 }, (_, number) => pod("Error", ownedBy(`p${number}`, "Job", "a")));
  const ready = object("Pod", "well", { phase: "Running", ...condition("Ready", "True") });
  const { problems, findings, server, list } = problemsOf(t, ready, ...failing);
  server.isAway = true;
  assert.deepEqual(await list(), []);
  assert.ok(findings.error && findings.isBehind);
  server.isAway = false;
  for (let round = 0; round < 2; round++) {
    problems.setObject("p0", failing[0], NOW);
    problems.review();
    assert.equal((await list())[0].pods, 450);
  }
  assert.deepEqual([server.requests, findings.error, findings.isBehind], [[200, 200, 50], null, false]);
});

test("`why` adds the problems of ready pods, but not of those that are starting", async (t) => {
  const { list } = problemsOf(t, pod("Error", ownedBy("db-0", "StatefulSet", "db")));
  const podOf = (owner, name) => pod(null, ownedBy(name, "StatefulSet", owner));
  const explanations = [
    explained(podOf("web", "web-0"), "Dropped."),
    explained(podOf("web", "web-1"), "Dropped."),
    explained(podOf("db", "db-0"), "No Role.", { isPodDown: true }),
    explained(podOf("new", "new-0"), "Starting.", { isPodDown: true }),
  ];
  const rows = (await list(explanations)).map((it) => `${it.subject.name} ${it.finding.reason} ${it.report}`);
  assert.deepEqual(rows, ["db Error No Role.", "web Broken Dropped."]);
  assert.equal((await list(explanations, "other")).length, 3, "no watch reports on another namespace's pod");
});

test("namespaces take turns with pauses, and what was not examined is said", async (t) => {
  let now = 0;
  let asked = "";
  t.mock.method(performance, "now", () => now);
  t.mock.method(session, "key", () => null);
  t.mock.method(globalThis, "fetch", async (_, { body }) => {
    now += 1000;
    asked += JSON.parse(body).namespace;
    if (asked.endsWith("c")) return new Response("busy", { status: 429 });
    return Response.json({ problems: [], gaps: ["logs (forbidden)"], unchecked: [], isIncomplete: false });
  });
  const surveys = new Surveys({ signal: new AbortController().signal }, () => ["a", "b", "c"], t.mock.fn());
  const after = async (ms) => {
    now += ms;
    await surveys.refresh();
    assert.ok(surveys.total().isIncomplete);
    return [asked, ...surveys.total().gaps];
  };

  assert.deepEqual(await after(0), ["ab", "1 namespace (not reached yet)", "logs (forbidden)"]);
  assert.equal((await after(7999))[0], "ab");
  assert.deepEqual(await after(1), ["abca", "namespace c (busy)", "logs (forbidden)"]);
  assert.match((await after(120_000))[1], /^some changes of the last 2m/);
});

test("a page that stays open asks less often, and no pause is endless", () => {
  const hour = 3_600_000;
  assert.equal(pauseAfter(50, 5000), 1000);
  assert.equal(pauseAfter(50, hour), 10_000);
  assert.equal(pauseAfter(hour, hour), 120_000);
});
