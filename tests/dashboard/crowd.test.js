/** Pages with 10,000 pods, and a watch that breaks. The pods come from a mock; all else is the cluster's. */

import assert from "node:assert/strict";

import { dashboard, sees, test } from "./browser.js";
import { eventually } from "./cluster.js";

const PODS = "/api/v1/namespaces/crowd/pods";
const COLUMNS = ["Name", "Ready", "Status"].map((name) => ({ name, type: "string" }));
const MAX_ELEMENTS = 2500;

/** Serves the list and the watch of `PODS` to a page. */
class Crowd {
  /** Whether each pod crashes, by its number. */
  pods = new Map(Array.from({ length: 10_000 }, (_, number) => [number, false]));
  version = 1;
  lists = 0;
  /** The newest watch: `{version, isTable, send}`. */
  watch = null;

  async serve(page) {
    await page.route(`**/-/k8s${PODS}?*`, (route) => route.fulfill({ json: this.#page(route.request()) }));
    await page.routeWebSocket("**/-/socket", (socket) => {
      const server = socket.connectToServer();
      socket.onMessage((text) => {
        const { id, path, accept } = JSON.parse(text);
        if (!path?.startsWith(`${PODS}?`)) return server.send(text);
        const version = Number(new URLSearchParams(path.split("?")[1]).get("resourceVersion"));
        const send = (message) => socket.send(JSON.stringify({ id, ...message }));
        this.watch = { version, isTable: Boolean(accept), send };
      });
    });
  }

  /** Resolves to the next watch that the page opens after `act`. */
  async nextWatch(act) {
    const old = this.watch;
    await act();
    return eventually("the page watches", () => this.watch !== old && this.watch);
  }

  crash(numbers) {
    const lines = numbers.map((number) => {
      this.pods.set(number, true);
      this.version++;
      const object = this.watch.isTable ? this.#table([number], {}) : this.#pod(number);
      return JSON.stringify({ type: "MODIFIED", object });
    });
    this.watch.send({ lines });
  }

  #page(request) {
    const query = new URL(request.url()).searchParams;
    const [start, limit] = [Number(query.get("continue")), Number(query.get("limit"))];
    if (start === 0 && limit > 1) this.lists++;
    const numbers = [...this.pods.keys()].slice(start, start + limit);
    const next = start + limit < this.pods.size ? { continue: String(start + limit) } : {};
    if (request.headers().accept.includes("as=Table")) return this.#table(numbers, next);
    const metadata = { resourceVersion: String(this.version), ...next };
    return { metadata, items: numbers.map((number) => this.#pod(number)) };
  }

  #table(numbers, next) {
    const rows = numbers.map((number) => {
      const state = this.pods.get(number) ? ["0/1", "CrashLoopBackOff"] : ["1/1", "Running"];
      return { cells: [`web-${number}`, ...state], object: { metadata: this.#pod(number).metadata } };
    });
    return { metadata: { resourceVersion: String(this.version), ...next }, columnDefinitions: COLUMNS, rows };
  }

  #pod(number) {
    const crashes = this.pods.get(number);
    const name = `web-${number}`;
    const ownerReferences = [{ apiVersion: "apps/v1", kind: "StatefulSet", name: "web", controller: true }];
    const state = crashes ? { waiting: { reason: "CrashLoopBackOff" } } : { running: {} };
    const lastState = crashes ? { terminated: { exitCode: 3 } } : {};
    return {
      metadata: {
        namespace: "crowd",
        name,
        uid: name,
        resourceVersion: String(this.version),
        ownerReferences,
      },
      spec: { containers: [{ name: "web" }] },
      status: {
        phase: "Running",
        conditions: [{ type: "Ready", status: crashes ? "False" : "True" }],
        containerStatuses: [{ name: "web", restartCount: Number(crashes), state, lastState }],
      },
    };
  }
}

test("10,000 pods make a small document, and a broken watch loses no change", async ({ visit }) => {
  const page = await visit(await dashboard());
  const crowd = new Crowd();
  await crowd.serve(page);
  const isSmall = async () => assert.ok((await page.locator("*").count()) < MAX_ELEMENTS);
  const filter = (name) => page.getByRole("button", { name, exact: true });

  await crowd.nextWatch(() => page.goto("/resources/pods?ns=crowd"));
  await filter("Running 10,000").waitFor();
  await page.keyboard.press("j");
  await page.keyboard.press("End");
  await sees(page, "web-9999");
  crowd.crash(Array.from({ length: 1000 }, (_, index) => 9999 - 10 * index));
  await sees(page.getByRole("row", { name: "web-9999" }), "CrashLoopBackOff");
  assert.equal(await page.locator(":focus").textContent(), "web-9999");
  await isSmall();

  const resumed = await crowd.nextWatch(() => crowd.watch.send({ end: true, error: { code: 502 } }));
  assert.deepEqual([resumed.version, crowd.lists], [crowd.version, 1]);

  crowd.pods.delete(0);
  const gone = JSON.stringify({ type: "ERROR", object: { code: 410 } });
  await crowd.nextWatch(() => [{ lines: [gone] }, { end: true }].forEach(resumed.send));
  await filter("Running 8,999").waitFor();
  await filter("CrashLoopBackOff 1,000").click();
  await sees(page, "1,000 of 9,999");

  await crowd.nextWatch(() => page.getByRole("link", { name: "Overview" }).click());
  await sees(page, "StatefulSet · crowd · 1,000 pods");
  crowd.crash([1]);
  await sees(page, "StatefulSet · crowd · 1,001 pods");
  await isSmall();
});
