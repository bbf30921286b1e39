import js from "@eslint/js";
import globals from "globals";

/** Ways to turn text into markup or inline styles, which the page must not use. */
const SINKS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "write", "style"];

export default [
  js.configs.recommended,
  { rules: { curly: "error", eqeqeq: "error", "no-var": "error", "prefer-const": "error" } },
  {
    files: ["page/*.js"],
    languageOptions: { globals: globals.browser },
    rules: { "no-restricted-properties": ["error", ...SINKS.map((property) => ({ property }))] },
  },
  // The tests pass functions to the browser.
  { files: ["*.js"], languageOptions: { globals: { ...globals.nodeBuiltin, ...globals.browser } } },
];
