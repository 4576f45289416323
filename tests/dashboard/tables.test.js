/** Tables, the time slider and the keyboard. */

import assert from "node:assert/strict";

import { dashboard, inspect, misses, sees, test } from "./browser.js";
import { apply, eventually, get, kubectl, namespace } from "./cluster.js";
import { choose, follow, pod, press, testbox } from "./objects.js";

const MARKUP = "<img src=x onerror=alert(1)>";

/** Waits until the table has rows of these names, in this order. */
function lists(page, ...names) {
  const links = page.locator("main > :not([inert]) .grid-body .grid-name");
  return eventually(`the table lists ${names}`, async () => {
    assert.deepEqual(await links.allTextContents(), names);
    return true;
  });
}

const shows = (page, address) => page.waitForURL((url) => (url.pathname + url.search).includes(address));

const BACKUPS = {
  apiVersion: "apiextensions.k8s.io/v1",
  kind: "CustomResourceDefinition",
  metadata: { name: "backups.tables.test" },
  spec: {
    group: "tables.test",
    scope: "Namespaced",
    names: { kind: "Backup", plural: "backups" },
    versions: [
      {
        name: "v1",
        served: true,
        storage: true,
        schema: { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } },
        additionalPrinterColumns: [
          { name: "Size", type: "string", jsonPath: ".spec.size" },
          { name: "Note", type: "string", jsonPath: ".spec.note", priority: 1 },
        ],
      },
    ],
  },
};

function backup(name, size, tier) {
  const metadata = { namespace: "tables", name, labels: { tier } };
  return { apiVersion: "tables.test/v1", kind: "Backup", metadata, spec: { size, note: MARKUP } };
}

test("a table of a custom kind is live, and its address keeps search, order and columns", async ({
  page,
}) => {
  await Promise.all([namespace("tables"), apply(BACKUPS)]);
  await eventually("the kind is served", () => get("backups.tables.test"));
  await page.goto("/?ns=tables");
  await follow(page.getByRole("navigation", { name: "Main" }), "Backups");
  await sees(page, "No Backups");

  await apply(
    backup("day-10", "900Mi", "cold"),
    backup("day-9", "2Gi", "cold"),
    backup("hour-1", "1Gi", "hot"),
  );
  await lists(page, "day-9", "day-10", "hour-1");
  await press(page, "Size");
  await lists(page, "day-10", "hour-1", "day-9");
  await page.getByRole("searchbox").fill("hour");
  await lists(page, "hour-1");
  await page.getByRole("searchbox").fill("tier=cold");
  await lists(page, "day-10", "day-9");
  await choose(page, "Columns", "Note");
  await sees(page, MARKUP);
  await inspect(page, "table");
  await page.keyboard.press("Escape");

  await page.evaluate(() => localStorage.removeItem("dashboard.columns.backups.tables.test"));
  await page.reload();
  await lists(page, "day-10", "day-9");
  await sees(page, MARKUP);
  await apply(backup("day-10", "3Gi", "cold"), backup("hour-1", "1Gi", "cold"));
  await lists(page, "hour-1", "day-9", "day-10");
  await press(page, "Actions for day-9");
  await page.getByRole("menuitem", { name: "Delete" }).click();
  await press(page.getByRole("dialog"), "Delete");
  await lists(page, "hour-1", "day-10");
});

test("the slider shows the cluster as it was, read-only", async ({ page }) => {
  const ns = await namespace("slider");
  await kubectl(`-n ${ns} create configmap before`);
  await eventually("the namespace is complete", () => get(`-n ${ns} configmap/kube-root-ca.crt`));
  // The slider moves by whole seconds.
  const then = Math.ceil(Date.now() / 1000) + 1;
  await page.goto(`/resources/configmaps?ns=${ns}`);
  await eventually("that second is over", () => Date.now() > (then + 1) * 1000);
  await kubectl(`-n ${ns} delete configmap before`);
  await kubectl(`-n ${ns} create configmap after`);
  await lists(page, "after", "kube-root-ca.crt");

  const slider = page.getByRole("slider", { name: "Time" });
  await eventually("the slider is past it", async () => Number(await slider.getAttribute("max")) > then);
  await slider.fill(String(then));
  await lists(page, "before", "kube-root-ca.crt");
  await shows(page, `at=${new Date(then * 1000).toISOString().replace(".000", "")}`);
  await sees(page.getByRole("banner"), "Read-only");
  await page.getByRole("button", { name: /^Actions/ }).first().waitFor({ state: "detached" });
  await page.getByRole("link", { name: "Create" }).waitFor({ state: "detached" });
  await inspect(page, "past");

  await follow(page.getByRole("main"), "before");
  await page.getByRole("heading", { name: "before" }).waitFor();
  await page.goBack();
  await press(page, "Back to live");
  await lists(page, "after", "kube-root-ca.crt");

  await page.goto("/resources/configmaps?at=2001-01-01T00:00:00Z");
  await sees(page, "That time is no longer kept");
});

test("the keyboard reaches everything", async ({ page }) => {
  const ns = await namespace("keyboard");
  const unscheduled = (name) => pod(ns, name, [testbox("main", "http")], { schedulerName: "none" });
  await apply(unscheduled("alpha"), unscheduled("beta"));
  const { keyboard } = page;
  await page.goto("/nowhere");
  await sees(page, "There is no page at /nowhere");

  await keyboard.press("n");
  await keyboard.type("keyb");
  await page.getByRole("option", { name: ns }).waitFor();
  await keyboard.press("Enter");
  await page.getByRole("button", { name: `Namespace: ${ns}` }).waitFor();
  // A closed dialog may keep the focus until it is removed, and a key in it is no shortcut.
  await page.locator("dialog").waitFor({ state: "detached" });
  await keyboard.type("gp");
  await lists(page, "alpha", "beta");
  await keyboard.type("/bet");
  await lists(page, "beta");
  await keyboard.press("Enter");
  await keyboard.press("l");
  await shows(page, `/resources/pods/${ns}/beta?ns=${ns}&tab=logs`);

  await keyboard.press("Control+k");
  await keyboard.type("alp");
  await page.getByRole("option", { name: /^alpha/ }).waitFor();
  await inspect(page, "palette");
  await keyboard.press("Enter");
  await page.getByRole("heading", { name: "alpha" }).waitFor();
  await keyboard.type("gp");
  await lists(page, "alpha", "beta");
  await keyboard.type("jj");
  await keyboard.press("Enter");
  await page.getByRole("heading", { name: "beta" }).waitFor();

  await keyboard.press("?");
  await sees(page.getByRole("dialog"), "Switch namespace");
  await keyboard.press("Escape");
  await misses(page, "Switch namespace");
});

test("a narrow screen has a drawer, and a chosen theme lasts", async ({ visit }) => {
  const page = await visit(await dashboard("-n", "kube-public"));
  await shows(page, "/?ns=kube-public");
  await page.setViewportSize({ width: 390, height: 800 });
  await press(page, "Navigation");
  await choose(page, "Theme", "Dark theme");
  await follow(page, "All kinds");
  await page.getByRole("navigation", { name: "Main" }).waitFor({ state: "hidden" });
  await page.reload();
  await page.getByRole("searchbox").fill("netpol");
  await follow(page, "NetworkPolicies networking.k8s.io/v1");
  await page.getByRole("heading", { name: "NetworkPolicies" }).waitFor();
  assert.equal(await page.locator("html").getAttribute("data-theme"), "dark");
  assert.equal(await page.locator("html").evaluate((root) => root.scrollWidth), 390);
});

test("a login link works once, and a new one leads back to the page", async ({ visit }) => {
  const link = await dashboard();
  const first = await visit(link);
  assert.equal(new URL(first.url()).hash, "");
  await first.getByRole("navigation", { name: "Main" }).getByRole("button", { name: /admin/ }).click();
  await first.getByRole("menuitem", { name: "Copy a one-time login link" }).click();
  await sees(first, "One-time login link copied");
  const fresh = await first.evaluate(() => navigator.clipboard.readText());

  const second = await visit(new URL("/resources/namespaces?q=kube-public", link).href);
  await second.getByLabel("Login link").fill(link);
  await press(second, "Log in");
  await sees(second, "has expired or was already used");
  await second.goto(fresh);
  await lists(second, "kube-public");

  await second.evaluate(() => localStorage.setItem("dashboard.key", "of-an-earlier-process"));
  await follow(second, "Pods");
  await sees(second, "Your session has expired");
});
