/**
 * @file Loads the application, and says so if that fails.
 *
 * Chromium drops all requests when an address of its machine changes, and asks for a failed module again
 * only after a reload.
 */

import("./app.js").catch((error) => {
  const [navigation] = /** @type {PerformanceNavigationTiming[]} */ (
    performance.getEntriesByType("navigation")
  );
  if (error instanceof TypeError && navigation?.type !== "reload") return location.reload();
  document.querySelector(".top-bar")?.replaceChildren(`The dashboard could not be loaded: ${error.message}`);
});
