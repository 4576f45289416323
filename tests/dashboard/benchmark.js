/**
 * Measures the first paint, and how soon a change is on screen, with many pods under churn.
 *
 *     NODE_PATH=TOOLS/dashboard/node_modules node tests/dashboard/benchmark.js [PODS [CHANGES_PER_SECOND]]
 *
 * It fills the namespace `benchmark` of the cluster of `KUBECONFIG` with pods that no scheduler takes,
 * and leaves them there for the next run.
 */

import { setTimeout } from "node:timers/promises";

import { test } from "./browser.js";
import { namespace } from "./cluster.js";
import { pod, testbox } from "./objects.js";

const [PODS = 10_000, CHURN = 100] = process.argv.slice(2).map(Number);
const PATH = "/-/k8s/api/v1/namespaces/benchmark/pods";
const TABLE = "/resources/pods?ns=benchmark";
const [LOADS, CHANGES, WRITERS] = [7, 50, 16];

function report(what, samples) {
  const sorted = samples.toSorted((a, b) => a - b);
  const at = (share) => sorted[Math.ceil(share * sorted.length) - 1].toFixed(0).padStart(5);
  console.log(`${what.padEnd(44)} median ${at(0.5)} ms   p95 ${at(0.95)} ms`);
}

/** Returns a function that sends requests for the pods, as the page's user. */
async function clientOf(page) {
  const key = await page.evaluate(() => localStorage.getItem("dashboard.key"));
  const { origin } = new URL(page.url());
  return async (method, suffix, body) => {
    const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
    const headers = { Authorization: `Bearer ${key}`, "Content-Type": type };
    const response = await fetch(origin + PATH + suffix, { method, headers, body: JSON.stringify(body) });
    const answer = await response.json();
    if (!response.ok) throw new Error(answer.message);
    return answer;
  };
}

async function createPods(send) {
  const { items } = await send("GET", "");
  const missing = new Set(Array.from({ length: PODS }, (_, number) => `pod-${number}`));
  for (const { metadata } of items) missing.delete(metadata.name);
  const queue = missing.values();
  const write = async () => {
    for (const name of queue) {
      await send("POST", "", pod("benchmark", name, [testbox("main", "http")], { schedulerName: "none" }));
    }
  };
  await Promise.all(Array.from({ length: WRITERS }, write));
}

/** Runs in the page. Notes in `shownAt` when the frame after each new text of `selector` was painted. */
function observe(selector) {
  const { document, MutationObserver, requestAnimationFrame } = globalThis;
  const shownAt = (globalThis.shownAt = new Map());
  new MutationObserver(() => {
    const text = document.querySelector(selector)?.textContent;
    if (!text || shownAt.has(text)) return;
    shownAt.set(text, null);
    requestAnimationFrame(() => globalThis.setTimeout(() => shownAt.set(text, Date.now())));
  }).observe(document, { subtree: true, childList: true, characterData: true });
}

/** Waits for a text that contains `part`, and returns the time of its frame. */
async function timeOf(page, part) {
  const find = (part) => [...globalThis.shownAt].find(([text]) => text.includes(part))?.[1];
  return (await page.waitForFunction(find, part, { polling: 100 })).jsonValue();
}

async function measureLoads(page, name, address, [first, all]) {
  const samples = { "first paint": [], "first pods on screen": [], "all pods loaded": [] };
  for (let round = 0; round < LOADS; round++) {
    await page.goto(address);
    const [shown, complete] = [await timeOf(page, first), await timeOf(page, all)];
    const [origin, paint] = await page.evaluate(() => [
      performance.timeOrigin,
      performance.getEntriesByName("first-contentful-paint")[0].startTime,
    ]);
    [paint, shown - origin, complete - origin].forEach((ms, index) => Object.values(samples)[index].push(ms));
  }
  for (const [what, values] of Object.entries(samples)) report(`${name}: ${what}`, values);
}

/** From sending a write to the API until the frame that shows it. */
async function measureChanges(page, name, change) {
  const samples = [];
  for (let round = 0; round < CHANGES; round++) {
    const sent = Date.now();
    samples.push((await timeOf(page, await change(`m${sent}`))) - sent);
  }
  report(`${name}: a change on screen`, samples);
}

test(`${PODS} pods, ${CHURN} changes a second`, async ({ page }) => {
  await namespace("benchmark");
  const send = await clientOf(page);
  await createPods(send);
  const label = (number, mark) => send("PATCH", `/pod-${number}`, { metadata: { labels: { mark } } });
  const all = `Pending${PODS.toLocaleString("en")}`;
  await page.addInitScript(observe, ".table-filters, .legend");
  await measureLoads(page, "table", TABLE, ["Pending", all]);
  await measureLoads(page, "overview", "/?ns=benchmark", ["Pending", all]);

  const churn = setInterval(
    () => label(1 + Math.floor(Math.random() * (PODS - 1)), `c${Date.now()}`),
    1000 / CHURN,
  );
  try {
    await page.goto(`${TABLE}&columns=name,status,labels,age`);
    await timeOf(page, all);
    await page.evaluate(observe, ".grid-body > :first-child");
    await measureChanges(page, "table", (mark) => label(0, mark).then(() => mark));

    await page.goto("/?ns=benchmark");
    await timeOf(page, all);
    await measureChanges(page, "overview", (reason) =>
      send("PATCH", "/pod-0/status", { status: { reason } }).then(() => reason),
    );
  } finally {
    clearInterval(churn);
    await send("PATCH", "/pod-0/status", { status: { reason: null } });
    await setTimeout(500);
  }
});
