/** Objects for the tests to look at, and steps that several tests take. */

import { busybox, eventually, get } from "./cluster.js";

/** A container of the built-in image that does what `args` say. */
export const testbox = (name, args, more) => ({
  name,
  image: "testbox:v1",
  imagePullPolicy: "Never",
  args: args.split(" "),
  ...more,
});

/** A container that runs a shell script. */
export const script = async (name, text, more) => ({
  name,
  image: await busybox(),
  command: ["sh", "-c", text],
  ...more,
});

const podSpec = (containers, more) => ({ terminationGracePeriodSeconds: 0, containers, ...more });

export function pod(namespace, name, containers, more) {
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { namespace, name, labels: { app: name } },
    spec: podSpec(containers, more),
  };
}

/** A Deployment, or a workload of another `kind`. */
export function workload(namespace, name, replicas, containers, { kind = "Deployment", ...more } = {}) {
  const labels = { app: name };
  const template = { metadata: { labels }, spec: podSpec(containers, more) };
  return {
    apiVersion: "apps/v1",
    kind,
    metadata: { namespace, name },
    spec: { replicas, selector: { matchLabels: labels }, template },
  };
}

/** Waits until `count` pods with the label `app` run, and returns their names. */
export function running(namespace, app, count = 1) {
  return eventually(`${count} pods of ${app} run`, async () => {
    const { items } = await get(`-n ${namespace} pods -l app=${app}`);
    const names = items
      .filter(({ status }) => status.phase === "Running")
      .map(({ metadata }) => metadata.name);
    return names.length === count && names;
  });
}

export const press = (within, name) => within.getByRole("button", { name, exact: true }).click();

export const follow = (within, name) => within.getByRole("link", { name, exact: true }).first().click();

/** Opens a tab of an object's page. */
export async function openTab(page, name) {
  const tab = page.getByRole("navigation", { name: "Views of the object" }).getByRole("link", { name });
  await tab.click();
  await tab.and(page.locator("[aria-current=page]")).waitFor();
  await page.locator("main > [inert]").waitFor({ state: "detached" });
}

/** Presses a button of the open dialog, and waits until that has closed. */
export async function confirm(page, name) {
  await press(page.getByRole("dialog"), name);
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/** Chooses an entry of the menu behind a button. */
export async function choose(page, button, entry) {
  await press(page, button);
  await page.getByRole("menu").getByText(entry, { exact: true }).click();
}
