/** Runs every `*.test.js` in one process and in a fixed order, so that they share one browser. */

import fs from "node:fs";

const files = fs.readdirSync(new URL(".", import.meta.url)).filter((name) => name.endsWith(".test.js"));
for (const name of files.sort()) await import(`./${name}`);
