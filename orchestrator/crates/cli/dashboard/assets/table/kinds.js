/** @file The index of every kind that the cluster serves. */

import { searchField } from "../components/search.js";
import { emptyState } from "../components/states.js";
import { allResources, discover } from "../core/discovery.js";
import { fill, h } from "../core/dom.js";
import { pluralKind } from "../core/format.js";
import { icon } from "../core/icons.js";
import { tableHref } from "../core/router.js";
import { groupResources } from "../frame/groups.js";

/** @import { Resource } from "../core/paths.js" */

/** @param {import("../core/router.js").View} view */
export async function kindsPage(view) {
  await discover();
  const body = h("div", "page-body");
  const search = searchField(view, { label: "Search kinds", placeholder: "Search kinds" }, draw);
  fill(
    view.root,
    h("div", "page-header", h("div", "page-title", h("h1", null, "All kinds")), search.element),
    body,
  );
  draw(search.input.value);

  /** @param {string} text */
  function draw(text) {
    /** @param {Resource} it */
    const matches = (it) => [it.id, ...it.shortNames].join(" ").includes(text.trim().toLowerCase());
    const cards = groupResources(allResources()).flatMap(({ title, icon: name, resources }) => {
      const links = resources.filter(matches).map(kindLink);
      const header = h("div", "card-header", icon(name), h("h2", null, title));
      return links.length > 0 ? h("section", "card", header, h("div", "kinds", links)) : [];
    });
    fill(body, cards.length > 0 ? cards : emptyState("Nothing matches", "The cluster has no such kind."));
  }
}

/** @param {Resource} resource */
function kindLink(resource) {
  const version = [resource.group, resource.version].filter(Boolean).join("/");
  const name = h("span", "truncate", pluralKind(resource));
  return h("a", { href: tableHref(resource) }, name, h("span", "truncate muted", version));
}
