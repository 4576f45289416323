/** Runs every `*.test.js` in one process, so that they share one browser. */

import fs from "node:fs";

const files = fs.readdirSync(new URL(".", import.meta.url)).filter((name) => name.endsWith(".test.js"));
await Promise.all(files.map((name) => import(`./${name}`)));
