// Work that continues after a response. The process waits for it before it exits.

const tasks = new Set();

export function waitUntil(promise) {
  const task = Promise.resolve(promise)
    .catch((error) => console.error('waitUntil failed:', error))
    .then(() => tasks.delete(task));
  tasks.add(task);
}

export async function finishTasks() {
  while (tasks.size > 0) await Promise.all(tasks);
}

/** Applications use the context as a key for the state of a request, so each event gets a new one. */
export const createContext = () => ({ waitUntil, passThroughOnException, props: {} });

/** There is no origin server to forward a failed request to, so it gets status 500, as on a workers.dev domain. */
function passThroughOnException() {}
