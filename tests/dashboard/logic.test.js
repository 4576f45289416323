/** Functions of the pages whose cases are too many for a person's steps. */

import assert from "node:assert/strict";

import { test } from "./browser.js";

/** Calls an export in the browser with each list of arguments; gives the results, and the lists afterwards. */
function call(page, module, name, lists) {
  const evaluate = async ({ module, name, lists }) => {
    const exports = await import(`/assets/${module}`);
    return lists.map((args) => ({ result: exports[name](...args), args }));
  };
  return page.evaluate(evaluate, { module, name, lists });
}

/** Each case is arguments, then the expected result. */
async function check(page, module, name, cases) {
  const calls = await call(
    page,
    module,
    name,
    cases.map((it) => it.slice(0, -1)),
  );
  assert.deepEqual(
    calls.map(({ result, args }) => [...args, result]),
    cases,
  );
}

test("an edit is merged field by field, and written as a patch", async ({ page }) => {
  const named = (...items) => ({ list: items.map(([name, value]) => ({ name, value })) });
  // The base, mine, theirs, the result, and the conflicts.
  const cases = [
    [{ a: 1, b: 1 }, { a: 2, b: 1 }, { a: 1, b: 3 }, { a: 2, b: 3 }, []],
    [{ a: 1, b: 1 }, { b: 1 }, { a: 1, c: 1 }, { c: 1 }, []],
    [{}, { map: { a: 1 } }, { map: { b: 1 } }, { map: { a: 1, b: 1 } }, []],
    [{ a: 1 }, { a: 2 }, { a: 2, b: 1 }, { a: 2, b: 1 }, []],
    [{ a: 1 }, {}, { a: 3 }, {}, ["a"]],
    [{ args: ["a"] }, { args: ["a", "b"] }, { args: ["c"] }, { args: ["a", "b"] }, ["args"]],
    [
      named(["x", 1], ["y", 1]),
      named(["x", 2], ["y", 1]),
      named(["x", 1], ["z", 1]),
      named(["x", 2], ["z", 1]),
      [],
    ],
    [named(["x", 1]), named(["x", 2]), named(["w", 1], ["x", 1]), named(["w", 1], ["x", 2]), []],
    [named(["x", 1]), named(["x", 2]), named(["x", 3]), named(["x", 2]), ["list[name=x].value"]],
  ];
  const calls = await call(
    page,
    "object/merge.js",
    "merge",
    cases.map((it) => [...it.slice(0, 3), []]),
  );
  assert.deepEqual(
    calls.map(({ result, args }) => [result, args[3].map(({ path }) => path)]),
    cases.map((it) => it.slice(3)),
  );
  await check(page, "object/merge.js", "mergePatch", [
    [{ a: { b: 1, c: 1 }, d: [1] }, { a: { b: 0 }, d: [1] }, { a: { b: 0, c: null } }],
    [{ d: [1, 2] }, { d: [1], valueOf: "" }, { d: [1], valueOf: "" }],
  ]);
});

test("keys and pasted text are encoded as xterm does", async ({ page }) => {
  await check(page, "terminal/keys.js", "encodeKey", [
    [{ key: "ArrowUp" }, false, "\x1b[A"],
    [{ key: "ArrowUp" }, true, "\x1bOA"],
    [{ key: "ArrowLeft", ctrlKey: true }, true, "\x1b[1;5D"],
    [{ key: "F1" }, false, "\x1bOP"],
    [{ key: "Delete", shiftKey: true }, false, "\x1b[3;2~"],
    [{ key: "[", ctrlKey: true }, false, "\x1b"],
    [{ key: "с", code: "KeyC", ctrlKey: true }, false, "\x03"],
    [{ key: "b", altKey: true }, false, "\x1bb"],
    [{ key: "@", ctrlKey: true, altKey: true }, false, undefined],
    [{ key: "a" }, false, undefined],
  ]);
  await check(page, "terminal/keys.js", "encodePaste", [
    ["a\r\nb\x1b[201~\n", true, "\x1b[200~a\rb[201~\r\x1b[201~"],
  ]);
});

test("selectors are written as kubectl reads them", async ({ page }) => {
  const matchExpressions = [
    { key: "tier", operator: "NotIn", values: ["a", "b"] },
    { key: "old", operator: "DoesNotExist" },
  ];
  await check(page, "object/kinds.js", "requirementsOf", [
    [{ matchLabels: "x" }, ["matchLabels=x"]],
    [{ matchLabels: { app: "web" }, matchExpressions }, ["app=web", "tier notin (a,b)", "!old"]],
    [undefined, []],
  ]);
});
