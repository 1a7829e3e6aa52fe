/**
 * Browser test fixtures: a cluster per worker, a namespace per test, and a page that fails the test on browser console
 * errors or cross-origin requests.
 */
import { randomUUID } from "node:crypto";
import AxeBuilder from "@axe-core/playwright";
import { test as base, expect, type Page } from "@playwright/test";
import { Cluster } from "./cluster";

export { expect };

/** A pod can be deleted while a request for its module statistics is in flight. */
const POD_DELETED = /status of 404 .*\/pods\/[^/]+\/modules\)$/;

interface Fixtures {
  /** A new, empty namespace. */
  namespace: string;
  /** Signs in and opens a route. Defaults to `admin` and the test's namespace. */
  open: (route: string, options?: { token?: string; namespace?: string }) => Promise<void>;
  /** Browser console errors that the test expects. Chromium logs one for every failed request. */
  expectedErrors: RegExp[];
}

/** Playwright's `test` with the fixtures above. */
export const test = base.extend<Fixtures, { clusterFlags: string[]; cluster: Cluster }>({
  // Test files that override the flags get a separate cluster.
  clusterFlags: [[], { scope: "worker", option: true }],
  cluster: [
    async ({ clusterFlags }, use) => {
      const cluster = await Cluster.start(clusterFlags);
      await use(cluster);
      await cluster.stop();
    },
    { scope: "worker" },
  ],
  namespace: async ({ cluster }, use) => {
    const name = `test-${randomUUID().slice(0, 8)}`;
    await cluster.api("POST", "/api/v1/namespaces", { metadata: { name } });
    await use(name);
    await cluster.api("DELETE", `/api/v1/namespaces/${name}`);
  },
  // biome-ignore lint/correctness/noEmptyPattern: Playwright infers fixture dependencies from this pattern
  expectedErrors: async ({}, use) => use([POD_DELETED]),
  // Depend on the namespace so that the page closes before the namespace is deleted.
  page: async ({ page, cluster, expectedErrors, namespace: _ }, use) => {
    const errors: string[] = [];
    page.on("pageerror", (error) => errors.push(String(error.stack)));
    page.on("console", (message) => {
      if (message.type() === "error") errors.push(`${message.text()} (${message.location().url})`);
    });
    page.on("request", (request) => {
      if (new URL(request.url()).origin !== cluster.origin) errors.push(`request to ${request.url()}`);
    });
    await use(page);
    expect(errors.filter((error) => !expectedErrors.some((pattern) => pattern.test(error)))).toEqual([]);
  },
  open: async ({ page, cluster, namespace }, use) => {
    await use(async (route, options) => {
      const session = { token: cluster.tokens.admin, namespace, ...options };
      await page.addInitScript(({ token, namespace }) => {
        // Sign in only once per tab, so that a reload does not undo a sign-out.
        if (window !== window.top || !location.pathname.startsWith("/ui") || sessionStorage.getItem("test")) return;
        sessionStorage.setItem("test", "started");
        sessionStorage.setItem("coracle.token", token);
        sessionStorage.setItem("coracle.namespace", namespace);
      }, session);
      await page.goto(`${cluster.origin}/ui${route}`);
    });
  },
});

/** Fails if axe finds a serious or critical accessibility violation on the page. */
export async function expectAccessible(page: Page): Promise<void> {
  // Legacy mode avoids opening a second page and is sufficient because the console has no frames.
  const { violations } = await new AxeBuilder({ page })
    .setLegacyMode()
    .options({ resultTypes: ["violations"] })
    .analyze();
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  expect(serious.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`))).toEqual(
    [],
  );
}

/** Clicks a button in the open dialog and waits for the dialog to close. */
export async function confirm(page: Page, verb: string): Promise<void> {
  await page.getByRole("dialog").getByRole("button", { name: verb, exact: true }).click();
  await expect(page.getByRole("dialog")).toBeHidden();
}
