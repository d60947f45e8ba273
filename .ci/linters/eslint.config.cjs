// The packages are in target/tools. Only NODE_PATH leads there, and tsc does not follow it.
/** @type {(name: string) => any} */
const load = require;
const globals = load("globals");

module.exports = [
  load("@eslint/js").configs.recommended,
  { files: ["**/*.cjs", "**/*.mjs"], languageOptions: { globals: globals.node } },
  { files: ["**/*.js"], languageOptions: { globals: globals.browser } },
];
