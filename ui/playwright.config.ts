/** Browser test configuration. Tests use the system Chromium and write only to the temporary directory. */
import { tmpdir } from "node:os";
import { join } from "node:path";
import { defineConfig } from "@playwright/test";
import { chromiumPath } from "./tests/cluster";

// Each worker reloads this file, so share the output directory through the environment.
process.env.CORACLE_UI_RESULTS ??= join(tmpdir(), `coracle-ui-results-${process.pid}`);

export default defineConfig({
  testDir: "tests",
  outputDir: process.env.CORACLE_UI_RESULTS,
  preserveOutput: "failures-only",
  workers: 1,
  forbidOnly: true,
  reporter: "list",
  // Generous timeouts, so that tests do not fail on a busy machine.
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
