/** Request prioritization: low-priority requests wait until in-flight lists have been painted. */

/** Maximum delay for low-priority requests. Lists can be slow, and background tabs never paint. */
const MAX_WAIT_MS = 400;

let lists: Promise<unknown> | undefined;
let responses: Promise<unknown> | undefined;

/** Makes low-priority requests wait for this list request. */
export function prioritize<T>(list: Promise<T>): Promise<T> {
  responses = Promise.allSettled([responses, list]).then(() => {});
  const all = Promise.allSettled([lists, list]).then(async () => {
    if (lists !== all) return;
    // Wait one frame for the list to render and another for it to paint.
    await nextPaint().then(nextPaint);
    if (lists === all) lists = undefined;
  });
  lists = all;
  return list;
}

/** Resolves when a low-priority request may be sent. */
export function waitForListsPainted(): Promise<unknown> {
  return withTimeout(MAX_WAIT_MS, lists);
}

/** Resolves when all in-flight list requests have completed, or after `ms`. */
export function waitForLists(ms: number): Promise<unknown> {
  return withTimeout(ms, responses);
}

function withTimeout(ms: number, promise: Promise<unknown> | undefined): Promise<unknown> {
  return Promise.race([promise, new Promise((resolve) => setTimeout(resolve, ms))]);
}

/** Resolves when the next frame has been painted. */
export function nextPaint(): Promise<unknown> {
  return new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
}
