/**
 * Remakes orchestrator/docs/dashboard.png. It needs a new cluster, such as `up --node-name node-1`.
 *
 *     NODE_PATH=TOOLS/dashboard/node_modules node tests/dashboard/screenshot.js
 */

import path from "node:path";

import { sees, test } from "./browser.js";
import { REPOSITORY, kubectl } from "./cluster.js";
import { openShop } from "./shop.js";

test("the screenshot of the README", async ({ page }) => {
  const ns = await openShop("shop", { requests: { cpu: "75m", memory: "384Mi" } });
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.goto(`/?ns=${ns}`);
  for (const text of ["restarted 2 times", "password authentication", "gets no traffic", " used of "]) {
    await sees(page, text);
  }
  await sees(page.getByRole("region", { name: "Pods" }), /^CrashLoopBackOff2$/);
  // Text on a translucent layer is smoothed in grey, not in colours, which makes a smaller file.
  await page.locator("body").evaluate((body) => (body.style.opacity = "0.9999"));
  await page.screenshot({ path: path.join(REPOSITORY, "orchestrator/docs/dashboard.png") });
  await kubectl(`delete namespace ${ns} --wait=false`);
});
