/** What a view shows comes first: other requests wait until the lists that are under way have been painted. */

/** How long they wait at most. Lists may be long, and a hidden tab paints nothing. */
const WAIT_MS_MAX = 400;

let lists: Promise<unknown> | undefined;
let answers: Promise<unknown> | undefined;

/** Has other requests wait for this one. */
export function first<T>(list: Promise<T>): Promise<T> {
  answers = Promise.allSettled([answers, list]).then(() => {});
  const all = Promise.allSettled([lists, list]).then(async () => {
    if (lists !== all) return;
    // One frame for the rendering that the list sets off, and one to paint it.
    await painted().then(painted);
    if (lists === all) lists = undefined;
  });
  lists = all;
  return list;
}

/** Resolves when it is the turn of a request that no row depends on. */
export function later(): Promise<unknown> {
  return atMost(WAIT_MS_MAX, lists);
}

/** Resolves when the lists that are under way have been answered, or after `ms`. */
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
