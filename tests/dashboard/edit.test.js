/** Editing and creating objects as YAML, and what stays hidden or stays text. */

import assert from "node:assert/strict";

import { inspect, misses, sees, test } from "./browser.js";
import { apply, get, kubectl, namespace } from "./cluster.js";
import { confirm, openTab, press, testbox, workload } from "./objects.js";

const editorOf = (page) => page.getByRole("textbox", { name: "YAML" });

async function replace(page, before, after) {
  const text = await editorOf(page).inputValue();
  assert.ok(text.includes(before), text);
  await editorOf(page).fill(text.replace(before, after));
}

test("an edit is checked, shown as a diff, and merged with what others change", async ({ page }) => {
  const ns = await namespace("edit");
  await apply(workload(ns, "web", 0, [testbox("web", "http")]));
  await page.goto(`/resources/deployments.apps/${ns}/web?tab=yaml`);
  await press(page, "Edit");
  await page.getByRole("button", { name: "Review and save" }).waitFor();

  for (const [faulty, message] of [
    ["revisionHistoryLimit: [", /line \d+/],
    ["historyLimit: 3", /unknown field/],
  ]) {
    await replace(page, "revisionHistoryLimit: 10", faulty);
    await press(page, "Review and save");
    await sees(page.getByRole("alert"), message);
    await page.locator(".editor .faulty").waitFor({ state: "attached" });
    await replace(page, faulty, "revisionHistoryLimit: 10");
  }

  await replace(page, "revisionHistoryLimit: 10", "revisionHistoryLimit: 3");
  await replace(page, "image: testbox:v1", "image: testbox:v2");
  await kubectl(`-n ${ns} set env deployment/web MODE=theirs`);
  await kubectl(`-n ${ns} patch deployment/web -p {"spec":{"revisionHistoryLimit":7}}`);
  await sees(page, "Someone else has changed this object");
  assert.match(await editorOf(page).inputValue(), /revisionHistoryLimit: 3/);
  await inspect(page, "yaml-edit");

  await editorOf(page).press("Control+s");
  await sees(page.getByRole("dialog"), "spec.revisionHistoryLimit");
  await sees(page.getByRole("group", { name: "Changes" }), "image: testbox:v2");
  assert.equal((await get(`-n ${ns} deployment/web`)).spec.revisionHistoryLimit, 7);
  await inspect(page, "yaml-diff");
  await confirm(page, "Overwrite");
  const { spec } = await get(`-n ${ns} deployment/web`);
  const [{ image, env }] = spec.template.spec.containers;
  assert.deepEqual(
    [spec.revisionHistoryLimit, image, env],
    [3, "testbox:v2", [{ name: "MODE", value: "theirs" }]],
  );
});

const WIDGETS = `
apiVersion: v1
kind: Namespace
metadata: {name: workshop}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: gadgets.pages.test}
spec:
  group: pages.test
  scope: Namespaced
  names: {plural: gadgets, kind: Gadget}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: pages.test/v1
kind: Gadget
metadata:
  name: <img src=x onerror=alert(1)>
  namespace: workshop
  annotations: {note: <script>alert(2)</script>}
spec: {size: {width: 3}, note: <b>bold</b>}
status: {conditions: [{type: Ready, status: "False", message: no parts left}]}
`;

test("objects are created from YAML, and a custom one has a page on which markup is text", async ({
  page,
}) => {
  await page.goto("/create");
  await editorOf(page).fill(WIDGETS);
  await inspect(page, "create");
  await press(page, "Review and apply");
  await press(page.getByRole("dialog"), "Create");
  await sees(page.getByRole("dialog").getByRole("alert"), /Invalid value: "<img src=x/);
  await confirm(page, "Cancel");

  await editorOf(page).fill(WIDGETS.split("---")[2].replace(/name: <img.*/, "name: lever"));
  await press(page, "Review and apply");
  await confirm(page, "Create");
  await sees(page.getByRole("region", { name: "Annotations" }), "<script>alert(2)</script>");
  await sees(page.getByRole("region", { name: "Spec" }), "<b>bold</b>");
  await sees(page.getByRole("region", { name: "Problem" }), "no parts left");
  await inspect(page, "custom");

  // The names of roles may have any character but / and %.
  const name = "<img src=x onerror=alert(3)>?#,";
  await apply({
    apiVersion: "rbac.authorization.k8s.io/v1",
    kind: "Role",
    metadata: { namespace: "workshop", name },
  });
  await page.goto("/resources/roles.rbac.authorization.k8s.io?ns=workshop");
  await page.getByRole("link", { name }).click();
  await page.getByRole("heading", { name }).waitFor();
  await page.getByRole("region", { name: "Details" }).waitFor();
  assert.equal(await page.locator("main img").count(), 0);
});

test("a Secret's values are not in the page until they are asked for", async ({ page }) => {
  const ns = await namespace("edit");
  await apply({
    apiVersion: "v1",
    kind: "Secret",
    metadata: { namespace: ns, name: "db" },
    stringData: { password: "süß-hunter2", user: "shop" },
  });
  const secret = new RegExp(`hunter2|${Buffer.from("süß-hunter2").toString("base64")}`);
  await page.goto(`/resources/secrets/${ns}/db`);
  await sees(page, "password");
  assert.doesNotMatch(await page.content(), secret);
  await press(page, "Show password");
  await sees(page, "süß-hunter2");
  await inspect(page, "secret");
  await openTab(page, "YAML");
  await sees(page, "(hidden)");
  assert.doesNotMatch(await editorOf(page).inputValue(), secret);
  await press(page, "Show values");
  await misses(page, "(hidden)");
  assert.match(await editorOf(page).inputValue(), secret);
});

test("single values are set and removed, and plain text is not taken for base64 unasked", async ({
  page,
}) => {
  const ns = await namespace("edit");
  const data = { ini: btoa("a\t1\r\nb\t2\r\n"), old: "eA==" };
  await apply({ apiVersion: "v1", kind: "Secret", metadata: { namespace: ns, name: "files" }, data });
  const stored = async () => (await get(`-n ${ns} secret/files`)).data;
  const [dialog, value] = [page.getByRole("dialog"), page.getByLabel("Value")];
  await page.goto(`/resources/secrets/${ns}/files`);
  await press(page, "Edit ini");
  await value.fill("a\t1\nü\nb\t2\n");
  await kubectl(`-n ${ns} patch secret/files -p {"stringData":{"theirs":"x"}}`);
  await inspect(page, "value");
  await confirm(page, "Save");
  await press(page, "Add a value");
  await dialog
    .locator("[type=file]")
    .setInputFiles({ name: "key.der", mimeType: "x/y", buffer: Buffer.of(255, 0) });
  await sees(dialog, "2 B");
  await confirm(page, "Save");
  await press(page, "Remove old");
  await confirm(page, "Remove");
  const ini = Buffer.from("a\t1\r\nü\r\nb\t2\r\n").toString("base64");
  assert.deepEqual(await stored(), { ini, "key.der": "/wA=", theirs: "eA==" });

  await press(page, "Edit theirs");
  await value.fill("mine");
  await kubectl(`-n ${ns} patch secret/files -p {"stringData":{"theirs":"y"}}`);
  await press(dialog, "Save");
  await sees(dialog, "Someone else has just changed data.theirs");
  await confirm(page, "Cancel");

  await openTab(page, "YAML");
  await press(page, "Edit");
  await page.getByRole("button", { name: "Review and save" }).waitFor();
  await replace(page, "eQ==", "Passw0rd");
  await press(page, "Review and save");
  await sees(dialog, "theirs would be stored as binary data");
  await confirm(page, "Cancel");
  assert.equal((await stored()).theirs, "eQ==");
});

test("a file updates what exists, after its difference is shown", async ({ page }) => {
  const ns = await namespace("edit");
  const object = (kind, name, more) => ({
    apiVersion: "v1",
    kind,
    metadata: { namespace: ns, name },
    ...more,
  });
  await apply(
    object("ConfigMap", "old", { data: { a: "1" } }),
    object("Secret", "old", { stringData: { a: "1" } }),
  );
  const items = [
    object("ConfigMap", "old", { data: { a: "2" } }),
    object("Secret", "old", { stringData: { a: "hunter2" } }),
    object("ConfigMap", "new"),
  ];
  const buffer = Buffer.from(JSON.stringify({ apiVersion: "v1", kind: "List", items }));
  const dialog = page.getByRole("dialog");
  await page.goto("/create");
  await page.locator("[type=file]").setInputFiles({ name: "all.json", mimeType: "x/y", buffer });
  await sees(page, "hunter2");
  await press(page, "Review and apply");
  for (const text of ['a: "2"', "*** (after)", "takes over fields"]) await sees(dialog, text);
  await kubectl(`-n ${ns} label configmap/old changed=meanwhile`);
  await press(dialog, "Overwrite");
  await sees(dialog, "Someone else has just changed it");
  await confirm(page, "Cancel");
  await press(page, "Review and apply");
  await confirm(page, "Overwrite");
  const [map, secret] = (await get(`-n ${ns} configmap/old secret/old configmap/new`)).items;
  assert.deepEqual(
    [map.data, map.metadata.labels, secret.data],
    [{ a: "2" }, { changed: "meanwhile" }, { a: btoa("hunter2") }],
  );
});
