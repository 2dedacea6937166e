import js from "@eslint/js";
import ts from "typescript-eslint";

export default [{ ignores: ["build", "dist"] }, js.configs.recommended, ...ts.configs.recommended];
