/** The tests in a browser. They use the machine's Chromium and write only below the temporary directory. */
import { tmpdir } from "node:os";
import { join } from "node:path";
import { defineConfig } from "@playwright/test";
import { chromiumPath } from "./tests/cluster";

// Workers read this file again, and must come to the same folder.
process.env.CORACLE_UI_RESULTS ??= join(tmpdir(), `coracle-ui-results-${process.pid}`);

export default defineConfig({
  testDir: "tests",
  outputDir: process.env.CORACLE_UI_RESULTS,
  preserveOutput: "failures-only",
  workers: 1,
  forbidOnly: true,
  reporter: "list",
  // These only end a test that has failed; a loaded machine must not reach them.
  timeout: 180_000,
  expect: { timeout: 60_000 },
  use: {
    actionTimeout: 60_000,
    ignoreHTTPSErrors: true,
    viewport: { width: 1360, height: 850 },
    reducedMotion: "reduce",
    launchOptions: { executablePath: chromiumPath() },
  },
});
