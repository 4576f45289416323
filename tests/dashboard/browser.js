/**
 * Chromium and `orchestrator dashboard` for the tests of one process.
 *
 * Environment: `SCREENSHOTS=DIR` makes `inspect` save each page in light, dark and narrow, and a
 * failed test its last state; `ASSETS=DIR` serves the pages from a folder instead of the binary.
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createRequire } from "node:module";
import path from "node:path";
import runner from "node:test";

import { ORCHESTRATOR, PATIENCE } from "./cluster.js";

// Unlike `import`, this looks into NODE_PATH, which names the packages of tests/tools/fetch.
const require = createRequire(import.meta.url);
const { chromium } = require("playwright-core");
const axe = require("axe-core");

const { ASSETS, SCREENSHOTS } = process.env;
const WIDE = { width: 1360, height: 860 };
const NARROW = { width: 390, height: 800 };

const servers = [];
let browser;
let shared;

process.on("exit", () => servers.forEach((server) => server.kill()));
runner.after(async () => {
  servers.forEach((server) => server.kill());
  await (await browser)?.close();
});

/** Starts `orchestrator dashboard` with flags, and returns the address that it prints. */
export function dashboard(...flags) {
  const assets = ASSETS ? ["--assets", ASSETS] : [];
  const args = ["dashboard", "--no-open", "--listen", "127.0.0.1:0", ...assets, ...flags];
  const server = spawn(ORCHESTRATOR, args, { stdio: ["ignore", "pipe", "pipe"] });
  servers.push(server);
  return new Promise((resolve, reject) => {
    let output = "";
    const read = (chunk) => {
      output += chunk;
      const address = /(http:\/\/127\.0\.0\.1:\d+\S*)\s/.exec(output);
      if (address) resolve(address[1]);
    };
    server.stdout.on("data", read);
    server.stderr.on("data", read);
    server.on("error", reject);
    server.on("exit", () => reject(new Error(`the dashboard ended: ${output}`)));
  });
}

/** Opens a dashboard's address in a new browser profile. `page.goto` then takes plain paths. */
async function open(address) {
  browser ??= chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
  const context = await (
    await browser
  ).newContext({
    baseURL: new URL(address).origin,
    viewport: WIDE,
    locale: "en-GB",
    timezoneId: "UTC",
    reducedMotion: "reduce",
    permissions: ["clipboard-read", "clipboard-write"],
  });
  context.setDefaultTimeout(PATIENCE);
  const errors = [];
  context.on("weberror", (event) => errors.push(event.error().stack));
  context.on("console", (message) => {
    // Chromium logs every refusal of the API, which pages expect. It logs violations of the CSP too.
    const refusal =
      message.text().startsWith("Failed to load resource") &&
      new URL(message.location().url).pathname.startsWith("/-/");
    if (message.type() === "error" && !refusal) errors.push(`${message.text()} ${message.location().url}`);
  });
  const page = await context.newPage();
  page.on("dialog", (dialog) => {
    if (dialog.type() !== "beforeunload") errors.push(`a dialog opened: ${dialog.message()}`);
    return dialog.accept();
  });
  await page.goto(address);
  if (address.includes("#code=")) await page.getByRole("navigation", { name: "Main" }).waitFor();
  return { page, errors };
}

/**
 * Declares a test, which fails on any error in the browser's console. It gets `page`, logged in as
 * the administrator, and `visit(address)`, which opens another `dashboard()` in a new profile.
 */
export function test(name, steps) {
  runner.test(name, async () => {
    shared ??= dashboard().then(open);
    const sessions = [await shared];
    const visit = async (address) => {
      sessions.push(await open(address));
      return sessions.at(-1).page;
    };
    try {
      await steps({ page: sessions[0].page, visit });
    } catch (error) {
      await report(sessions.at(-1), name);
      throw error;
    } finally {
      await sessions[0].page.setViewportSize(WIDE);
      for (const { page } of sessions.slice(1)) await page.context().close();
    }
    assert.deepEqual(
      sessions.flatMap(({ errors }) => errors.splice(0)),
      [],
    );
  });
}

async function report({ page, errors }, name) {
  const shown = await page.locator("body").ariaSnapshot();
  console.error(`--- ${page.url()} shows:\n${shown.slice(0, 6000)}\n${errors.splice(0).join("\n")}`);
  if (SCREENSHOTS) await screenshot(page, `failed-${name.replace(/\W+/g, "-")}`);
}

/** Checks the page as it is with axe, in light and dark. `name` names its screenshots. */
export async function inspect(page, name) {
  // While a view loads it has no heading, and the one before it is inert.
  await page.locator("main:not(:has(> [inert])) h1").waitFor();
  if (!(await page.evaluate(() => "axe" in globalThis))) await page.evaluate(axe.source);
  // Only the contrast depends on the colours.
  for (const [colorScheme, rules] of [
    ["dark", { runOnly: ["color-contrast"] }],
    ["light", {}],
  ]) {
    await page.emulateMedia({ colorScheme });
    if (SCREENSHOTS) await screenshot(page, `${name}-${colorScheme}`);
    const violations = await page.evaluate(async (rules) => {
      const options = { ...rules, resultTypes: ["violations"], preload: false };
      const { violations } = await globalThis.axe.run(options);
      return violations.flatMap(({ id, nodes }) =>
        nodes.slice(0, 3).map((node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`),
      );
    }, rules);
    assert.deepEqual(violations, [], `axe on ${name}, ${colorScheme}:\n${violations.join("\n")}`);
  }
  if (SCREENSHOTS) {
    await page.setViewportSize(NARROW);
    await screenshot(page, `${name}-narrow`);
    await page.setViewportSize(WIDE);
  }
}

function screenshot(page, name) {
  return page.screenshot({ path: path.join(SCREENSHOTS, `${name}.png`) });
}

/** Waits until `text` is visible in a page or a part of it. */
export function sees(within, text) {
  return within.getByText(text).filter({ visible: true }).first().waitFor();
}

/** Waits until `text` is no longer visible. */
export function misses(within, text) {
  return within.getByText(text).filter({ visible: true }).first().waitFor({ state: "detached" });
}
