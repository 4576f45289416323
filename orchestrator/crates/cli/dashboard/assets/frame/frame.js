/** @file What surrounds every page, and the change from one view to the next. */

import { iconButton } from "../components/button.js";
import { errorState } from "../components/states.js";
import { ALL_RIGHTS, rightsIn } from "../core/access.js";
import { discover } from "../core/discovery.js";
import { fill, h, patch } from "../core/dom.js";
import { icon } from "../core/icons.js";
import { interruptions } from "../core/live.js";
import { currentQuery, href, routing, setQuery, setTitle, startRouter } from "../core/router.js";
import { debounce, every, sleep } from "../core/timers.js";
import { pickCluster } from "./clusters.js";
import { openPalette } from "./palette.js";
import { resolveRoute } from "./routes.js";
import { chosenNamespace, chosenTime, pickNamespace } from "./scope.js";
import { listenForShortcuts } from "./shortcuts.js";
import { Sidebar } from "./sidebar.js";
import { Timeline, pastMark } from "./timeline.js";

/** @import { View } from "../core/router.js" */
/** @import { Identity } from "./identity.js" */
/** @import { Route } from "./routes.js" */

const REDISCOVER_MS = 30_000;
/** How long the old view covers a new one that is still loading, so that the page does not flash. */
const COVER_MS = { samePage: 1000, otherPage: 200 };
/** A watch that resumes sooner than this is not worth a mention. */
const INTERRUPTION_MS = 400;

/** @param {HTMLElement} root @param {Identity} identity */
export function showFrame(root, identity) {
  const frame = new Frame(identity);
  fill(root, frame.element);
  startRouter();
  routing.addEventListener("navigate", () => frame.showAddress());
  void frame.showAddress();
}

class Frame {
  #main = h("main", { tabindex: -1 });
  #crumbs = h("ol", "crumbs");
  #tools = h("div", "row");
  #view = new AbortController();
  #page = new AbortController();
  #path = "";
  #rights = ALL_RIGHTS;
  #identity;
  #sidebar;
  #timeline;

  /** @param {Identity} identity */
  constructor(identity) {
    const forever = new AbortController().signal;
    this.#identity = identity;
    this.#sidebar = new Sidebar(identity);
    this.#timeline = new Timeline(forever);
    const toggle = iconButton("menu", "Navigation", () => this.#setDrawer(true));
    const skip = { type: "button", class: "button skip", onclick: () => this.#main.focus() };
    const topBar = h("header", "top-bar", toggle, this.#crumbs, connectionState(forever), this.#tools);
    this.#sidebar.element.prepend(h("button", skip, "Skip to the page"));
    this.element = h(
      "div",
      "frame",
      this.#sidebar.element,
      h("div", { class: "scrim", onclick: () => this.#setDrawer(false) }),
      h("div", "panel", topBar, this.#main, this.#timeline.element),
    );
    this.element.addEventListener("keydown", (event) => event.key === "Escape" && this.#setDrawer(false));
    listenForShortcuts(() => openPalette(identity), {
      n: () => pickNamespace(identity),
      c: () => pickCluster(identity.context),
      t: () => this.#timeline.focus(),
      T: () => this.#timeline.goLive(),
    });
    const rediscover = () => discover().then(() => this.#sidebar.draw());
    void sleep(REDISCOVER_MS).then(() => every(REDISCOVER_MS, forever, () => rediscover().catch(() => {})));
  }

  /** Ends the present view and shows the one of the address. */
  async showAddress() {
    this.#view.abort();
    this.#view = new AbortController();
    const isSamePage = this.#path === location.pathname;
    if (!isSamePage) {
      this.#page.abort();
      this.#page = new AbortController();
      this.#path = location.pathname;
    }
    const view = this.#newView();
    this.#setDrawer(false);
    this.#drawScope(view);
    void this.#loadRights(view);

    const hadFocus = this.#main.contains(document.activeElement);
    const old = [...this.#main.children];
    for (const element of old) element.setAttribute("inert", "");
    this.#main.append(view.root);
    const rendered = this.#render(view);
    await Promise.race([rendered, sleep(isSamePage ? COVER_MS.samePage : COVER_MS.otherPage)]);
    if (view.signal.aborted) return;
    if (isSamePage) view.root.scrollTop = old[0]?.scrollTop ?? 0;
    for (const element of old) element.remove();
    if (hadFocus && document.activeElement === document.body) view.root.focus({ preventScroll: true });
  }

  /** @returns {View} */
  #newView() {
    const { seesAllNamespaces, namespace: own } = this.#identity;
    const namespace = chosenNamespace(currentQuery()) || (seesAllNamespaces ? "" : own);
    const at = chosenTime(currentQuery());
    setQuery({ ns: namespace, at });
    const root = h("div", { class: "view", tabindex: -1 });
    const signals = { signal: this.#view.signal, pageSignal: this.#page.signal };
    return { root, ...signals, query: currentQuery(), namespace, at };
  }

  /** @param {View} view */
  async #render(view) {
    /** @type {Route | undefined} */
    let route;
    try {
      route = await resolveRoute(location.pathname);
      if (view.signal.aborted) return;
      this.#drawRoute(route);
      await route.render(view);
    } catch (error) {
      if (view.signal.aborted) return;
      if (!route) this.#drawRoute({ section: "", crumbs: [{ label: "Not found" }] });
      const failure = errorState(error, () => location.reload());
      fill(view.root, h("h1", "visually-hidden", "This page cannot be shown"), failure);
    }
  }

  /** @param {Pick<Route, "section" | "crumbs">} route */
  #drawRoute({ section, crumbs }) {
    setTitle(...crumbs.map((crumb) => crumb.label).reverse());
    const items = [{ label: this.#identity.context, href: href("/") }, ...crumbs].map(({ label, href }) =>
      h("li", null, h(href ? "a" : "span", { class: "truncate", href }, label)),
    );
    fill(this.#crumbs, items);
    this.#sidebar.show(section);
  }

  /** @param {View} view */
  #drawScope({ namespace, at }) {
    const label = namespace || "All namespaces";
    const picker = {
      type: "button",
      class: "button namespace-picker",
      "data-key": "namespace",
      "aria-label": `Namespace: ${label}`,
      "aria-haspopup": "dialog",
      onclick: () => pickNamespace(this.#identity),
    };
    const create = { class: "button create", href: href("/create"), "aria-label": "Create" };
    const rewind = {
      type: "button",
      class: "button create",
      "data-key": "rewind",
      "aria-label": "Rewind",
      onclick: async () => at && (await import("../object/rewind.js")).offerRewind(namespace, at),
    };
    patch(
      this.#tools,
      at && pastMark(at),
      h("button", picker, icon("namespace"), h("span", "truncate", label), icon("down")),
      at && this.#rights.mayCreate && h("button", rewind, icon("undo"), h("span", null, "Rewind")),
      !at && this.#rights.mayCreate && h("a", create, icon("plus"), h("span", null, "Create")),
    );
    this.element.classList.toggle("past", at !== null);
    this.#timeline.show(at);
  }

  /** @param {View} view */
  async #loadRights(view) {
    const rights = await rightsIn(view.namespace || this.#identity.namespace);
    if (view.signal.aborted) return;
    this.#rights = rights;
    this.#sidebar.restrict(rights);
    this.#drawScope(view);
  }

  /** On a narrow screen the navigation is a drawer. @param {boolean} isOpen */
  #setDrawer(isOpen) {
    this.element.classList.toggle("drawer-open", isOpen);
    if (isOpen) this.#sidebar.element.querySelector("a")?.focus();
  }
}

/** Says so while what is on screen may be out of date. @param {AbortSignal} signal */
function connectionState(signal) {
  const element = h("div", { role: "status" });
  const draw = () => {
    const [error] = interruptions.errors.values();
    patch(element, error && h("span", { class: "badge tone-warn", title: error.message }, "Reconnecting…"));
  };
  interruptions.events.addEventListener("change", debounce(INTERRUPTION_MS, signal, draw));
  return element;
}
