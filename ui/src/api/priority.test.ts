import { afterEach, expect, test, vi } from "vitest";
import { prioritize, waitForListsPainted } from "./priority";

vi.stubGlobal("requestAnimationFrame", (callback: () => void) => setTimeout(callback, 16));
afterEach(() => vi.useRealTimers());

async function waitedMs(listMs: number): Promise<number> {
  vi.useFakeTimers();
  void prioritize(new Promise((resolve) => setTimeout(resolve, listMs)));
  const startedAt = Date.now();
  const waited = waitForListsPainted().then(() => Date.now() - startedAt);
  await vi.runAllTimersAsync();
  return waited;
}

test("low-priority requests wait for lists to paint, up to a timeout", async () => {
  expect(await waitedMs(100)).toBeGreaterThan(116);
  expect(await waitedMs(100)).toBeLessThan(150);
  expect(await waitedMs(60_000)).toBe(400);
});
