/** The overview of a hub, in the midst of the scenario in `tests/cluster/machines/federation/placement.rs`. */

import { inspect, misses, sees, test } from "./browser.js";
import { confirm, openTab, press } from "./objects.js";

test("a hub shows its members and what runs where", async ({ page }) => {
  const [members, placed] = ["Members", "What runs where"].map((name) => page.getByRole("region", { name }));
  for (const text of ["Healthy", "tier=prod", "of 110"]) await sees(members, text);
  for (const text of ["eu 2/2", "us 1/1", "us Conflict", "the member has a Secret"]) await sees(placed, text);
  for (const text of ["eu 0/1 Stuck", "ErrImageNeverPull"]) await sees(placed, text);
  const unplaced = page.getByRole("region", { name: "Not placed" });
  for (const text of ["forgotten", "No policy places it"]) await sees(unplaced, text);
  await misses(unplaced, "kubernetes");
  await inspect(page, "hub");
  await page.getByRole("searchbox").fill("conflict");
  await misses(placed, "eu 2/2");
  await placed.getByRole("link", { name: "us Conflict" }).click();
  await page.getByRole("heading", { name: /secrets-login-/ }).waitFor();
});

test("an object's page shows its members, and what a hub lacks names them", async ({ page }) => {
  await page.goto("/nodes");
  await sees(page, "A hub has no nodes");
  await page.goto("/resources/deployments.apps/default/web");
  await sees(page.getByRole("region", { name: "Members" }).getByRole("row", { name: /^eu / }), /\d\/\d/);
  for (const tab of ["Logs", "Terminal", "Graphs"]) {
    await openTab(page, tab);
    await sees(page, "Open the dashboard of a member: eu");
  }
  await press(page, "Undo");
  await sees(page.getByRole("dialog"), "A hub keeps no revisions");
  await confirm(page, "Close");
});
