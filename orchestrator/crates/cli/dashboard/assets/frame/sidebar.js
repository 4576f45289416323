/** @file The navigation: the cluster's name, its pages and kinds, and the user's menu. */

import { iconButton } from "../components/button.js";
import { openMenu } from "../components/menu.js";
import { ALL_RIGHTS } from "../core/access.js";
import { allResources, isHub } from "../core/discovery.js";
import { h, patch } from "../core/dom.js";
import { pluralKind } from "../core/format.js";
import { icon } from "../core/icons.js";
import { preference, setPreference } from "../core/preferences.js";
import { href } from "../core/router.js";
import { pickCluster } from "./clusters.js";
import { groupResources } from "./groups.js";
import { accountCommands, openPalette } from "./palette.js";
import { COMMAND_KEY } from "./shortcuts.js";
import { themeCommands } from "./theme.js";

/** @import { IconName } from "../core/icons.js" */
/** @import { Rights } from "../core/access.js" */
/** @import { Group } from "./groups.js" */
/** @import { Identity } from "./identity.js" */

/** These have a place at the top. */
const PINNED = ["nodes", "events"];

export class Sidebar {
  #links = h("div", "sidebar-links");
  #open = new Set(preference("groups", ["Workloads", "Network", "Custom resources"]));
  #section = "";
  #mayList = ALL_RIGHTS.mayList;
  #mayForward;

  /** @param {Identity} identity */
  constructor(identity) {
    this.#mayForward = identity.login === "code";
    const logo = h("img", { src: "/assets/icon.svg", alt: "", width: 24, height: 24 });
    const search = { type: "button", class: "sidebar-search", onclick: () => openPalette(identity) };
    this.element = h(
      "nav",
      { class: "sidebar", id: "sidebar", "aria-label": "Main" },
      h("div", { class: "brand", title: identity.server }, logo, clusterName(identity)),
      h("button", search, icon("search"), "Go to…", h("kbd", null, `${COMMAND_KEY} K`)),
      this.#links,
      footer(identity),
    );
  }

  /** Marks the present page. @param {string} section */
  show(section) {
    this.#section = section;
    for (const { title, resources } of this.#groups()) {
      if (resources.some((it) => section === `/resources/${it.id}`)) this.#open.add(title);
    }
    this.draw();
  }

  /** Leaves out the kinds that the user may not list. @param {Rights} rights */
  restrict({ mayList }) {
    this.#mayList = mayList;
    this.draw();
  }

  draw() {
    patch(
      this.#links,
      this.#link("/", "Overview", "overview"),
      !isHub() && this.#mayList({ group: "", plural: "nodes" }) && this.#link("/nodes", "Nodes", "node"),
      !isHub() && this.#link("/logs", "Logs", "logs"),
      this.#link("/resources/events", "Events", "events"),
      !isHub() && this.#mayForward && this.#link("/forwards", "Forwarded ports", "link"),
      h("hr"),
      this.#groups().map((group) => this.#group(group)),
      this.#link("/resources", "All kinds", "more"),
    );
  }

  #groups() {
    const resources = allResources().filter((it) => this.#mayList(it));
    return groupResources(resources)
      .slice(0, -1)
      .map((group) => ({ ...group, resources: group.resources.filter((it) => !PINNED.includes(it.id)) }))
      .filter((group) => group.resources.length > 0);
  }

  /** @param {Group} group */
  #group({ title, icon: name, resources }) {
    const isOpen = this.#open.has(title);
    const onclick = () => {
      if (!this.#open.delete(title)) this.#open.add(title);
      setPreference("groups", [...this.#open]);
      this.draw();
    };
    const props = { type: "button", class: "nav-item", "data-key": title, "aria-expanded": isOpen, onclick };
    const links = resources.map((it, index) => {
      // They are sorted by kind, so namesakes are neighbours.
      const hasNamesake = [index - 1, index + 1].some((other) => resources[other]?.kind === it.kind);
      const label = hasNamesake ? `${pluralKind(it)} (${it.group})` : pluralKind(it);
      return this.#link(`/resources/${it.id}`, label, undefined, it.id);
    });
    return h(
      "div",
      { "data-key": title },
      h("button", props, icon(name), h("span", "spacer", title), icon(isOpen ? "down" : "right")),
      isOpen && h("div", "nav-group", links),
    );
  }

  /** @param {string} path @param {string} label @param {IconName} [name] @param {string} [title] */
  #link(path, label, name, title) {
    const current = path === this.#section ? "page" : null;
    const props = { class: "nav-item", href: href(path), title, "data-key": path, "aria-current": current };
    return h("a", props, name && icon(name), h("span", "truncate", label));
  }
}

/** A button, if there is another cluster to choose. @param {Identity} identity */
function clusterName({ context, hasOtherContexts }) {
  const name = h("span", "truncate", context);
  const names = { "aria-label": `Cluster: ${context}`, "aria-haspopup": "dialog" };
  const props = { type: "button", class: "cluster-picker", ...names, onclick: () => pickCluster(context) };
  return hasOtherContexts ? h("button", props, name, icon("down")) : name;
}

/** @param {Identity} identity */
function footer(identity) {
  const user = identity.user.replace(/^system:serviceaccount:/, "") || "Account";
  /** @param {MouseEvent} event */
  const onclick = (event) => openMenu(event.currentTarget, accountCommands(identity));
  const account = {
    type: "button",
    class: "nav-item",
    title: identity.user,
    "aria-haspopup": "menu",
    onclick,
  };
  return h(
    "div",
    "sidebar-footer",
    h("button", account, icon("user"), h("span", "truncate", user)),

    iconButton("sun", "Theme", (event) => openMenu(event.currentTarget, themeCommands())),
  );
}
