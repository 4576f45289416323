/** @file The choice among the kubeconfig's contexts. Each tab has its own, in the parameter `cluster`. */

import { request } from "../core/api.js";
import { withQuery } from "../core/paths.js";
import { openPicker } from "./picker.js";

/** The contexts that the dashboard offers. @returns {Promise<string[]>} */
export const listContexts = () =>
  request("/-/contexts").then(
    (response) => response.json(),
    () => [],
  );

/** Loads a page anew, since nothing that is known of one cluster holds for another. @param {string} context @param {string} path @param {string | null} [tab] */
export function switchCluster(context, path, tab) {
  location.assign(withQuery(path, { cluster: context, tab }));
}

/** The other cluster opens on the same table or page, but not on the same object. @param {string | null} current */
export async function pickCluster(current) {
  const path = location.pathname.split("/").slice(0, 3).join("/");
  const add = openPicker({
    title: "Cluster",
    placeholder: "Find a context of the kubeconfig…",
    choices: [],
    fallbacks: () => [],
  });
  const names = await listContexts();
  add(
    names.map((name) => ({
      label: name,
      icon: name === current ? "check" : "node",
      run: () => switchCluster(name, path),
    })),
  );
}
