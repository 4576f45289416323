/** The rules for all JavaScript of the repository. `.ci/lint-scripts` runs them from its root. */

import { createRequire } from "node:module";

// Unlike `import`, this looks into NODE_PATH.
const require = createRequire(import.meta.url);
const { configs } = require("@eslint/js");
const globals = require("globals");

const PAGES = "orchestrator/crates/cli/dashboard/assets/**";
const PARSE_MARKUP = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

export default [
  configs.recommended,
  {
    linterOptions: { reportUnusedDisableDirectives: "error" },
    rules: {
      eqeqeq: ["error", "smart"],
      "max-lines": ["error", 500],
      "max-lines-per-function": ["error", { max: 70, skipComments: true }],
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-var": "error",
      "prefer-const": "error",
    },
  },
  { ignores: [PAGES], languageOptions: { globals: globals.node } },
  {
    files: [`${PAGES}/*.js`],
    languageOptions: { globals: globals.browser },
    rules: {
      "no-restricted-properties": [
        "error",
        ...PARSE_MARKUP.map((property) => ({ property, message: "The cluster's text stays text." })),
      ],
    },
  },
];
