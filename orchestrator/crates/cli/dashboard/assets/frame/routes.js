/** @file Which page an address shows. */

import { ApiError } from "../core/api.js";
import { discover, findResource, isHub } from "../core/discovery.js";
import { pluralKind } from "../core/format.js";
import { href, tableHref } from "../core/router.js";

/** @import { View } from "../core/router.js" */

/**
 * @typedef {object} Route
 * @property {string} section the path of its entry in the navigation
 * @property {{label: string, href?: string}[]} crumbs
 * @property {(view: View) => Promise<unknown>} render
 */

/** @type {Record<string, {title: string, load: () => Promise<(view: View) => unknown>}>} */
const PAGES = {
  "/": { title: "Overview", load: async () => (await import("../overview/page.js")).overviewPage },
  "/nodes": { title: "Nodes", load: async () => (await import("../nodes/page.js")).nodesPage },
  "/logs": { title: "Logs", load: async () => (await import("../logs/page.js")).logsPage },
  "/forwards": {
    title: "Forwarded ports",
    load: async () => (await import("../object/forward.js")).forwardsPage,
  },
  "/create": { title: "Create", load: async () => (await import("../object/create.js")).createPage },
  "/resources": { title: "All kinds", load: async () => (await import("../table/kinds.js")).kindsPage },
};
/** @param {"Nodes" | "Logs"} title */
const inMembers = (title) => ({
  title,
  load: async () => (await import("../object/members.js")).hubPage(title),
});
/** What a hub shows instead. @type {typeof PAGES} */
const HUB_PAGES = {
  "/": { title: "Overview", load: async () => (await import("../federation/page.js")).federationPage },
  "/nodes": inMembers("Nodes"),
  "/logs": inMembers("Logs"),
};
const loadTable = async () => (await import("../table/page.js")).tablePage;
const loadObject = async () => (await import("../object/page.js")).objectPage;

/** Starts to load the modules of a page while the frame still waits for the cluster. @param {string} path */
export function preloadPage(path) {
  const load = PAGES[path]?.load ?? (path.split("/").length > 3 ? loadObject : loadTable);
  // Showing the page loads them again, and reports a failure.
  load().catch(() => {});
}

/**
 * Throws a 404 for an address that is no page.
 * @param {string} path
 * @returns {Promise<Route>}
 */
export async function resolveRoute(path) {
  const page = (isHub() && HUB_PAGES[path]) || PAGES[path];
  if (page) {
    return {
      section: path,
      crumbs: [{ label: page.title }],
      render: async (view) => (await page.load())(view),
    };
  }
  const [first, id, ...rest] = path.split("/").filter(Boolean).map(decodeURIComponent);
  if (first !== "resources" || !id) throw notFound(`There is no page at ${path}.`);
  if (!findResource(id)) await discover();
  const resource = findResource(id);
  if (!resource) throw notFound(`The cluster has no resource type "${id}".`);

  const label = pluralKind(resource);
  const section = resource.id === "nodes" ? "/nodes" : `/resources/${resource.id}`;
  if (rest.length === 0) {
    return {
      section,
      crumbs: [{ label }],
      render: async (view) => (await loadTable())({ ...view, resource }),
    };
  }
  if (rest.length !== (resource.namespaced ? 2 : 1)) throw notFound(`There is no page at ${path}.`);
  const [namespace, name] = resource.namespaced ? rest : ["", rest[0]];
  const scope = namespace ? [{ label: namespace, href: tableHref(resource, { ns: namespace }) }] : [];
  return {
    section,
    crumbs: [{ label, href: href(section) }, ...scope, { label: name }],
    render: async (view) => (await loadObject())({ ...view, resource, namespace, name }),
  };
}

/** @param {string} message */
const notFound = (message) => new ApiError({ code: 404, message });
