/**
 * What every test in a browser gets: a cluster that the tests of a worker share, a namespace of its own, and a page
 * that fails the test if the browser's console shows an error or a request leaves for another host.
 */
import { randomUUID } from "node:crypto";
import AxeBuilder from "@axe-core/playwright";
import { test as base, expect, type Page } from "@playwright/test";
import { Cluster } from "./cluster";

export { expect };

/** A pod can go while the request for its numbers is under way. */
const POD_HAS_GONE = /status of 404 .*\/pods\/[^/]+\/modules\)$/;

interface Fixtures {
  /** A new, empty namespace. */
  namespace: string;
  /** Opens a route signed in: as `admin` and in the test's namespace, unless the options say otherwise. */
  open: (route: string, options?: { token?: string; namespace?: string }) => Promise<void>;
  /** Errors of the browser's console that the test provokes. Chromium logs each refused request there. */
  expectedErrors: RegExp[];
}

/** Playwright's `test` with the fixtures above. */
export const test = base.extend<Fixtures, { clusterFlags: string[]; cluster: Cluster }>({
  // A file that sets other flags gets a cluster of its own.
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
  // biome-ignore lint/correctness/noEmptyPattern: Playwright reads a fixture's needs from this pattern
  expectedErrors: async ({}, use) => use([POD_HAS_GONE]),
  // The page depends on the namespace so that it is closed before that is deleted.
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
        // Once for each tab, so that signing out lasts.
        if (window !== window.top || !location.pathname.startsWith("/ui") || sessionStorage.getItem("test")) return;
        sessionStorage.setItem("test", "started");
        sessionStorage.setItem("coracle.token", token);
        sessionStorage.setItem("coracle.namespace", namespace);
      }, session);
      await page.goto(`${cluster.origin}/ui${route}`);
    });
  },
});

/** Fails if axe finds a serious or critical fault in the page as it is now. */
export async function expectAccessible(page: Page): Promise<void> {
  // The legacy mode needs no second page, and the console has no frames.
  const { violations } = await new AxeBuilder({ page })
    .setLegacyMode()
    .options({ resultTypes: ["violations"] })
    .analyze();
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  expect(serious.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html} ${node.failureSummary}`))).toEqual(
    [],
  );
}

/** Presses a button of the open dialog, and waits until that has closed it. */
export async function confirm(page: Page, verb: string): Promise<void> {
  await page.getByRole("dialog").getByRole("button", { name: verb, exact: true }).click();
  await expect(page.getByRole("dialog")).toBeHidden();
}
