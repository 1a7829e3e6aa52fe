/** Request prioritization: low-priority requests wait until in-flight lists have been painted. */

/** Maximum delay for low-priority requests. Lists can be slow, and background tabs never paint. */
const WAIT_MS_MAX = 400;

let lists: Promise<unknown> | undefined;
let answers: Promise<unknown> | undefined;

/** Makes low-priority requests wait for this list request. */
export function first<T>(list: Promise<T>): Promise<T> {
  answers = Promise.allSettled([answers, list]).then(() => {});
  const all = Promise.allSettled([lists, list]).then(async () => {
    if (lists !== all) return;
    // Wait one frame for the list to render and another for it to paint.
    await painted().then(painted);
    if (lists === all) lists = undefined;
  });
  lists = all;
  return list;
}

/** Resolves when a low-priority request may be sent. */
export function later(): Promise<unknown> {
  return atMost(WAIT_MS_MAX, lists);
}

/** Resolves when all in-flight list requests have completed, or after `ms`. */
export function listed(ms: number): Promise<unknown> {
  return atMost(ms, answers);
}

function atMost(ms: number, awaited: Promise<unknown> | undefined): Promise<unknown> {
  return Promise.race([awaited, new Promise((resolve) => setTimeout(resolve, ms))]);
}

/** Resolves when the next frame has been painted. */
export function painted(): Promise<unknown> {
  return new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
}
