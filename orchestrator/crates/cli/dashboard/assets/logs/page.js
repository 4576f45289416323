/** @file The page `/logs`: a search in the logs of a namespace, or of all. `pod`, `owner` and `selector` narrow it. */

import { h } from "../core/dom.js";
import { icon } from "../core/icons.js";
import { hrefWith, navigate, setTitle } from "../core/router.js";
import { LogViewer } from "./viewer.js";

/** @param {import("../core/router.js").View} view */
export function logsPage(view) {
  const { root, query, namespace } = view;
  const [pod, owner, labelSelector] = ["pod", "owner", "selector"].map((name) => query.get(name) ?? "");
  const props = { class: "input log-scope", "aria-label": "Pod, workload or labels", spellcheck: "false" };
  const input = h("input", {
    ...props,
    placeholder: "Pod, Deployment/web or app=web",
    value: pod || owner || labelSelector,
  });
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const text = input.value.trim();
    const name = /[=!(]/.test(text) ? "selector" : text.includes("/") ? "owner" : "pod";
    navigate(
      hrefWith({ pod: null, owner: null, selector: null, container: null, previous: null, [name]: text }),
    );
  };
  const where = h("span", "muted", namespace ? `in the namespace ${namespace}` : "in all namespaces");
  const form = h("form", { class: "row", onsubmit }, h("span", "muted", icon("filter")), input);
  const panel = h("div", "page-body fill");
  setTitle("Logs", namespace);
  root.append(h("header", "page-header", h("h1", null, "Logs"), where, h("span", "spacer"), form), panel);
  new LogViewer(panel, view, { namespace, pod, owner, labelSelector });
}
