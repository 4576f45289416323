/**
 * @file Builds DOM nodes. A string always becomes a text node, so text of the cluster is never markup.
 *
 *     h("a", { class: "link", href, onclick: open, "aria-label": name }, icon("logs"), name)
 *     h("div", "card", title, isBroken && warning, rows.map(drawRow))
 */

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | ReadonlyArray<Leaf | ReadonlyArray<Leaf>>} Child */

/**
 * Attributes, or a string for the class alone. `onclick` and the like are listeners, and `style` is an
 * object of CSS properties. `false`, `null` and `undefined` leave an attribute out, except that `aria-*`
 * spells out `true` and `false`.
 * @typedef {string | Record<string, any> | null} Props
 */

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} [props]
 * @param {Child[]} children
 */
export function h(tag, props, ...children) {
  const element = document.createElement(tag);
  element.append(...flatten(children));
  assign(element, props);
  return element;
}

/**
 * Creates an SVG element.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} [props]
 * @param {Child[]} children
 */
export function svg(tag, props, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  element.append(...flatten(children));
  assign(element, props);
  return element;
}

/**
 * Replaces the children of `parent`.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  parent.replaceChildren(...flatten(children));
}

/**
 * Like `fill`, but changes only what differs, so that focus, selection and a click in progress survive a
 * live update. An element with listeners is reused only if it has the same `data-key`; its listeners are
 * then those of the new element.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  const wanted = flatten(children).map((child) => (typeof child === "string" ? new Text(child) : child));
  // Moving an element takes its focus, so remove the others first and let it stay.
  const keys = new Set(wanted.map(keyOf));
  for (const old of [...parent.children]) if (keyOf(old) !== null && !keys.has(keyOf(old))) old.remove();
  const keyed = new Map([...parent.childNodes].map((node) => [keyOf(node), node]));
  wanted.forEach((node, index) => {
    const current = parent.childNodes[index] ?? null;
    const old = keyOf(node) === null ? current : keyed.get(keyOf(node));
    keyed.delete(keyOf(node));
    const next = old && canReuse(old, node) ? reuse(old, node) : node;
    if (next !== current) parent.insertBefore(next, current);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/** @type {WeakMap<Node, Record<string, EventListener>>} */
const listeners = new WeakMap();

/** @param {Node} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/** @param {Node} old @param {Node} node */
function canReuse(old, node) {
  if (old === node) return true;
  if (node.isConnected || old.nodeName !== node.nodeName || keyOf(old) !== keyOf(node)) return false;
  return keyOf(node) !== null || !(listeners.has(old) || listeners.has(node));
}

/** Makes `old` look like `node`. @param {Node} old @param {Node} node */
function reuse(old, node) {
  if (old === node) return old;
  if (!(isStyled(old) && isStyled(node))) {
    if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
    return old;
  }
  // What the user has unfolded stays so.
  if (old instanceof HTMLDetailsElement) node.toggleAttribute("open", old.open);
  for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) === value) continue;
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  if (listeners.has(old) || listeners.has(node)) listen(old, listeners.get(node) ?? {});
  patch(old, [...node.childNodes]);
  return old;
}

/** @param {Node} node */
const isStyled = (node) => node instanceof HTMLElement || node instanceof SVGElement;

/** @param {Element} element @param {Record<string, EventListener>} next */
function listen(element, next) {
  for (const [type, old] of Object.entries(listeners.get(element) ?? {})) {
    element.removeEventListener(type, old);
  }
  for (const [type, listener] of Object.entries(next)) element.addEventListener(type, listener);
  listeners.set(element, next);
}

/** @param {HTMLElement | SVGElement} element @param {Props | undefined} props */
function assign(element, props) {
  if (!props) return;
  if (typeof props === "string") return element.setAttribute("class", props);
  for (const [name, value] of Object.entries(props)) {
    if (value === undefined || value === null) continue;
    if (name.startsWith("aria-")) element.setAttribute(name, String(value));
    else if (value === false) continue;
    else if (name.startsWith("on")) listen(element, { ...listeners.get(element), [name.slice(2)]: value });
    else if (name === "style") for (const key in value) element.style.setProperty(key, value[key]);
    else if (name === "value" && "value" in element) element.value = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
}

/** @param {Child[]} children @returns {(Node | string)[]} */
function flatten(children) {
  return children
    .flat(2)
    .filter((child) => child !== false && child !== null && child !== undefined && child !== "")
    .map((child) => (child instanceof Node ? child : String(child)));
}

/** @type {Map<string, Promise<unknown>>} */
const sheets = new Map();

/**
 * Loads a style sheet once: `await loadStyles(import.meta.resolve("./logs.css"))`.
 * @param {string} href
 */
export async function loadStyles(href) {
  if (!sheets.has(href)) {
    /** @param {(event: unknown) => void} done */
    const load = (done) =>
      document.head.append(h("link", { rel: "stylesheet", href, onload: done, onerror: done }));
    sheets.set(href, new Promise(load));
  }
  await sheets.get(href);
}
