/** The benchmark runs as the tests do, but is none of them. */
import { defineConfig } from "@playwright/test";
import tests from "../playwright.config";

export default defineConfig({ ...tests, testDir: ".", testMatch: "*.bench.ts", timeout: 900_000 });
