import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["static/lib"] },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser }, rules: { eqeqeq: "error", "prefer-const": "error" } },
  { files: ["test/**"], languageOptions: { globals: globals.node } },
];
