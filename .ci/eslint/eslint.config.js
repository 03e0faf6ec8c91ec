import js from "@eslint/js";
import globals from "globals";

const DASHBOARD = "crates/dashboard/assets/**";

export default [
  { ...js.configs.recommended, ignores: ["crates/dashboard/assets/vendor/**"] },
  { ignores: [DASHBOARD], languageOptions: { globals: globals.node } },
  // The tests of the dashboard pass functions to the browser.
  { files: [DASHBOARD, "tests/external/dashboard/**"], languageOptions: { globals: globals.browser } },
];
