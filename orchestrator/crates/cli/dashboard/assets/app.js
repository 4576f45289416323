/**
 * @file Starts the dashboard: logs in, learns what the cluster serves, and shows the frame.
 *
 * `core/` has no look, `components/` no knowledge of pages, `frame/` surrounds every page, and each other
 * folder is a page that is loaded when it is first shown.
 */

import { button } from "./components/button.js";
import { errorState } from "./components/states.js";
import { codeOf, session } from "./core/api.js";
import { discover } from "./core/discovery.js";
import { h, patch } from "./core/dom.js";
import { currentQuery, setQuery } from "./core/router.js";
import { backoff, sleep } from "./core/timers.js";
import { pickCluster } from "./frame/clusters.js";
import { showFrame } from "./frame/frame.js";
import { loadIdentity } from "./frame/identity.js";
import { askToLogIn, logInByAddress, reloadOnExpiry } from "./frame/login.js";
import { preloadPage } from "./frame/routes.js";
import { applyTheme } from "./frame/theme.js";

const root = /** @type {HTMLElement} */ (document.getElementById("app"));

applyTheme();
preloadPage(location.pathname);
const isFirstVisit = location.hash.startsWith("#code=");
let refusal = await logInByAddress();

for (let failures = 0; ; failures++) {
  try {
    if (!session.key()) await askToLogIn(root, refusal);
    const [identity] = await Promise.all([loadIdentity(), discover()]);
    // `orchestrator dashboard -n shop` opens on that namespace.
    const isHome = isFirstVisit && location.pathname + location.search === "/";
    if (isHome && identity.namespace !== "default") setQuery({ ns: identity.namespace });
    reloadOnExpiry();
    showFrame(root, identity);
    break;
  } catch (error) {
    if (codeOf(error) === 401) {
      session.end();
      refusal ??= "Your session has expired.";
    } else {
      const [state, context] = [errorState(error), currentQuery().get("cluster")];
      if (codeOf(error) !== 0) state.append(button("Switch cluster", () => pickCluster(context)));
      patch(root, h("main", "login", h("h1", "visually-hidden", "Orchestrator"), state));
      await sleep(backoff(failures));
    }
  }
}
