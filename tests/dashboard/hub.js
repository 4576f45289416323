/** The overview of a hub, in the midst of the scenario in `tests/machines/federation/placement.rs`. */

import { inspect, misses, sees, test } from "./browser.js";

test("a hub shows its members and what runs where", async ({ page }) => {
  const [members, placed] = ["Members", "What runs where"].map((name) => page.getByRole("region", { name }));
  for (const text of ["Healthy", "tier=prod", "of 110"]) await sees(members, text);
  for (const text of ["eu 2/2", "us 1/1", "us Conflict", "the member has a Secret"]) await sees(placed, text);
  await inspect(page, "hub");
  await page.getByRole("searchbox").fill("conflict");
  await misses(placed, "eu 2/2");
  await placed.getByRole("link", { name: "us Conflict" }).click();
  await page.getByRole("heading", { name: /secrets-login-/ }).waitFor();
});
