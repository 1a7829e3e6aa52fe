/**
 * `npm run bench`: measures page load time, and browser and server load with 5,000 pods and 100 updates per second.
 * Prints results without asserting on them. Requires Linux, a release build in `$CORACLE_BIN` and an idle machine.
 */
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { type Browser, type Page, test } from "@playwright/test";
import { Cluster } from "../tests/cluster";
import { web } from "../tests/manifests";
import { PlainBrowser } from "./plain-browser";

const PODS = Number(process.env.PODS ?? 5000);
const CHANGES_PER_SECOND = 100;
const PODS_PER_DEPLOYMENT = 50;
const MEASURED_MS = 10_000;
/** Time to wait for a new tab to initialize, or for the last page of a list to arrive. */
const SETTLE_MS = { tab: 2000, list: 3000 };
const VIEWS = [
  { route: "/", rows: "main table tbody a" },
  { route: "/r/pods", rows: ".resource-table tbody a" },
];

test("page load", async () => {
  const [cluster, browser] = [await Cluster.start(), new PlainBrowser()];
  await cluster.apply(web("hello"));
  for (const view of VIEWS) {
    const times = { cold: [] as number[], cached: [] as number[] };
    for (let round = 0; round < 7; round += 1) {
      const tab = await browser.newTab(signedIn(cluster, view.rows));
      for (const series of [times.cold, times.cached]) {
        await sleep(SETTLE_MS.tab);
        series.push(await tab.open(`${cluster.origin}/ui${view.route}`, "usable"));
      }
      await tab.close();
    }
    console.log(
      `${view.route}: usable after ${percentile(times.cold, 0.5).toFixed(0)} ms, with files cached ${percentile(times.cached, 0.5).toFixed(0)} ms`,
    );
  }
  await browser.close();
  await cluster.stop();
});

test("the browser under load", async ({ browser }) => {
  await underLoad(async (cluster) => {
    for (const view of VIEWS) {
      const page = await open(browser, cluster, view);
      console.log(`${view.route}: first rows after ${(await page.evaluate<number>("usable")).toFixed(0)} ms`);
      console.log(`  idle: ${await frames(page, false)}`);
      console.log(`  scrolling: ${await frames(page, true)}`);
      console.log(`  ${await memory(browser, page)}`);
      await page.close();
    }
  });
});

// The updates cost the server ten times more than the console does, and that cost drifts, so interleave measurements.
test("the server under load", async ({ browser }) => {
  await underLoad(async (cluster) => {
    for (const view of VIEWS) {
      const overhead = [];
      for (let round = 0; round < 5; round += 1) {
        const page = await open(browser, cluster, view);
        const watched = await serverLoad(cluster);
        await page.close();
        overhead.push(watched - (await serverLoad(cluster)));
      }
      const all = overhead.map((percent) => percent.toFixed(1)).join(", ");
      console.log(`${view.route}: additional server CPU: ${percentile(overhead, 0.5).toFixed(1)}% of a core (${all})`);
    }
  });
});

async function underLoad(measure: (cluster: Cluster) => Promise<void>): Promise<void> {
  const cluster = await Cluster.start(["--fake-nodes", String(Math.ceil(PODS / 100))]);
  const names = await createPods(cluster);
  const stopUpdates = startUpdates(cluster, names);
  await measure(cluster);
  console.log(`${names.length} pods, ${(await stopUpdates()).toFixed(0)} updates per second`);
  await cluster.stop();
}

/** Returns a script that signs in and resolves `window.usable` with the time the first row was painted. */
function signedIn(cluster: Cluster, rows: string): string {
  return `sessionStorage.setItem("coracle.token", ${JSON.stringify(cluster.tokens.admin)});
    window.usable = new Promise(function look(resolve) {
      if (document.querySelector(${JSON.stringify(rows)})) setTimeout(() => resolve(performance.now()));
      else requestAnimationFrame(() => look(resolve));
    });`;
}

/** Opens a view and waits for it to load completely. */
async function open(browser: Browser, cluster: Cluster, view: { route: string; rows: string }): Promise<Page> {
  const page = await browser.newPage();
  await page.addInitScript(signedIn(cluster, view.rows));
  await page.goto(`${cluster.origin}/ui${view.route}`, { waitUntil: "commit" });
  await page.evaluate("usable");
  await sleep(SETTLE_MS.list);
  return page;
}

async function createPods(cluster: Cluster): Promise<string[]> {
  for (let index = 0; index < PODS / PODS_PER_DEPLOYMENT; index += 1) {
    await cluster.apply(`${web("hello").replaceAll(": web", `: app-${index}`)}\n  replicas: ${PODS_PER_DEPLOYMENT}`);
  }
  type Deployment = { status: { readyReplicas?: number } };
  const list = async (path: string) => (await cluster.api("GET", path)).items;
  while (
    (await list("/apis/apps/v1/deployments")).some(
      ({ status }: Deployment) => status.readyReplicas !== PODS_PER_DEPLOYMENT,
    )
  ) {
    await sleep(1000);
  }
  return (await list("/api/v1/namespaces/default/pods")).map(
    (pod: { metadata: { name: string } }) => pod.metadata.name,
  );
}

/** Continuously annotates pods. Returns a function that stops the updates and reports the achieved rate. */
function startUpdates(cluster: Cluster, names: string[]): () => Promise<number> {
  const start = performance.now();
  const seconds = () => (performance.now() - start) / 1000;
  let count = 0;
  let stopped = false;
  const writer = async () => {
    while (!stopped) {
      const index = count++;
      await sleep(Math.max(0, (index / CHANGES_PER_SECOND - seconds()) * 1000));
      const path = `/api/v1/namespaces/default/pods/${names[(index * 37) % names.length]}`;
      await cluster.api(
        "PATCH",
        path,
        { metadata: { annotations: { count: String(index) } } },
        "application/merge-patch+json",
      );
    }
  };
  const writers = Promise.all([writer(), writer(), writer(), writer()]);
  return async () => {
    stopped = true;
    await writers;
    return count / seconds();
  };
}

/**
 * Returns a function that reports main thread CPU time since this call. CPU time is mostly independent of system load.
 */
async function mainThreadMs(page: Page): Promise<() => Promise<number>> {
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  return async () => {
    const { metrics } = await session.send("Performance.getMetrics");
    await session.detach();
    return (metrics.find(({ name }) => name === "TaskDuration")?.value ?? Number.NaN) * 1000;
  };
}

async function frames(page: Page, scroll: boolean): Promise<string> {
  const busyMs = await mainThreadMs(page);
  const gaps = await page.evaluate(
    async ([durationMs, scroll]) => {
      const scroller = document.querySelector(".resource-table") ?? document.querySelector("main");
      const times = [await new Promise(requestAnimationFrame)];
      while ((times.at(-1) ?? 0) - (times[0] ?? 0) < durationMs) {
        if (scroll) scroller?.scrollBy(0, times.length % 200 < 100 ? 20 : -20);
        times.push(await new Promise(requestAnimationFrame));
      }
      return times.slice(1).map((time, index) => time - (times[index] ?? 0));
    },
    [MEASURED_MS, scroll] as const,
  );
  const rate = (gaps.length * 1000) / gaps.reduce((sum, gap) => sum + gap);
  return `${rate.toFixed(1)} fps, p99 frame time ${percentile(gaps, 0.99).toFixed(0)} ms, main thread ${((await busyMs()) / gaps.length).toFixed(1)} ms per frame`;
}

/** Reports heap usage, including garbage, and the renderer's private memory as shown by a task manager. */
async function memory(browser: Browser, page: Page): Promise<string> {
  const { usedSize } = await (await page.context().newCDPSession(page)).send("Runtime.getHeapUsage");
  const { processInfo } = await (await browser.newBrowserCDPSession()).send("SystemInfo.getProcessInfo");
  const kilobytes = processInfo
    .filter(({ type }) => type === "renderer")
    .map(({ id }) => Number(/RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${id}/status`, "utf8"))?.[1]));
  return `heap ${(usedSize / 1e6).toFixed(0)} MB, tab ${((Math.max(...kilobytes) * 1024) / 1e6).toFixed(0)} MB`;
}

/** Measures the cluster's CPU usage as a percentage of one core. */
async function serverLoad(cluster: Cluster): Promise<number> {
  // User and system time, in hundredths of a second (proc(5)).
  const ticks = () => {
    const fields = readFileSync(`/proc/${cluster.report.pid}/stat`, "utf8").replace(/.*\) /, "").split(" ");
    return Number(fields[11]) + Number(fields[12]);
  };
  const [before, start] = [ticks(), performance.now()];
  await sleep(MEASURED_MS / 2);
  return ((ticks() - before) * 1000) / (performance.now() - start);
}

function percentile(values: number[], ratio: number): number {
  return values.toSorted((a, b) => a - b)[Math.floor(values.length * ratio)] ?? Number.NaN;
}
