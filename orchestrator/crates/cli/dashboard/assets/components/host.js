/** @file A host of an Ingress as a link, which opens in a tab of its own. */

import { h } from "../core/dom.js";

/** A wildcard is no address, and stays text. @param {string} host @param {{secure: boolean, path?: string}} options */
export function hostLink(host, { secure, path = "/" }) {
  if (!/^[a-z0-9.-]+$/.test(host)) return host;
  const href = `${secure ? "https" : "http"}://${host}${path.startsWith("/") ? path : "/"}`;
  return h("a", { class: "host", href, target: "_blank", rel: "noreferrer" }, host);
}
