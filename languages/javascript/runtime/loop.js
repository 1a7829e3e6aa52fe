// The event loop. The engine's loop cannot wait for other pollables than its own, so it only calls `tick`, through a
// timer that is always due. That happens when no microtask is left and the current request has not ended.
//
// Timers and I/O belong to the current request and are canceled when it ends. The exception is background work, which
// top-level code started. Its timers persist, and a request does not end before its I/O.
import { core, free } from 'coracle:engine';
import { LIST_WORDS, listAddress, listBuffer, resource, takeList } from './abi.js';

/** How long an instance stays busy for `waitUntil` or background work. */
export const BACKGROUND_MS_MAX = 30_000;
/** How often an idle response checks whether the client has disconnected. */
const CHECK_INTERVAL_MS = 1000;
const WAITS_MAX = LIST_WORDS - 1;

const clock = core['wasi:clocks/monotonic-clock@0.2.10'];
const { poll } = core['wasi:io/poll@0.2.10'];
const pollable = resource('wasi:io/poll', 'pollable');
const schedule = globalThis.setTimeout;
const now = () => Number(clock.now()) / 1e6;

/** Functions to call once, when the current request ends. */
export const afterRequest = new Set();
const timers = new Map();
/** What waits for I/O, by the stream or future that owns the pollable. */
const waits = new Map();
let lastTimerId = 0;
let isBackground = true;
let prefersTimer = false;
let supervised;

/** Thrown when nothing is left that could settle a promise. */
export class StalledError extends Error {}

export const start = () => schedule(tick, 0);
export const setTimeout = (callback, delay, ...values) => addTimer(callback, delay, values, false);
export const setInterval = (callback, delay, ...values) => addTimer(callback, delay, values, true);
export const clearTimeout = (id) => void timers.delete(Number(id));
export const hasDueTimer = () => timers.size > 0 && nextTimer().at <= now();
export const hasBackgroundIo = () => waits.size > 0 && [...waits.values()].some((wait) => wait.isBackground);

/** Resolves when a resource is ready, or when `wake` is called for it. */
export function ready(type, handle) {
  if (waits.size === WAITS_MAX) throw new RangeError(`more than ${WAITS_MAX} I/O operations are pending`);
  return new Promise((resolve) => waits.set(handle, { pollable: type.subscribe(handle), resolve, isBackground }));
}

/** Must be called before a resource is dropped. */
export function wake(handle) {
  const wait = waits.get(handle);
  if (!wait) return;
  waits.delete(handle);
  pollable.drop(wait.pollable);
  wait.resolve();
}

/**
 * Waits for a promise, or until `isDone` returns true. Rejects after `limit` milliseconds, or as soon as the promise
 * can no longer settle. The runtime waits for application code only through this function, for one promise at a time.
 */
export function supervise(promise, subject, limit, isDone) {
  return new Promise((resolve, reject) => {
    supervised = { subject, limit, isDone, resolve, reject, startedAt: undefined, activeAt: undefined };
    promise?.then(resolve, reject);
  });
}

/** Cancels what the request has left pending. The promises that depend on it never settle. */
export function endRequest() {
  isBackground = false;
  supervised = undefined;
  if (waits.size + timers.size + afterRequest.size === 0) return;
  waits.forEach((wait) => pollable.drop(wait.pollable));
  waits.clear();
  afterRequest.forEach((callback) => run(callback, []));
  afterRequest.clear();
  timers.forEach((timer) => timer.isBackground || timers.delete(timer.id));
}

export function run(callback, values) {
  try {
    callback(...values);
  } catch (error) {
    console.error('uncaught exception:', error);
  }
}

function addTimer(callback, delay, values, repeats) {
  if (typeof callback !== 'function') throw new TypeError('invalid timer callback: expected a function');
  const id = ++lastTimerId;
  delay = Math.max(delay | 0, repeats ? 1 : 0);
  timers.set(id, { id, at: now() + delay, callback, values, delay, repeats, isBackground });
  return id;
}

function nextTimer() {
  let next;
  for (const timer of timers.values()) if (!next || timer.at < next.at) next = timer;
  return next;
}

function tick() {
  start();
  isBackground = false;
  const time = now();
  const { subject, limit, isDone, resolve, reject } = supervised;
  if (isDone?.()) return resolve();
  const deadline = (supervised.startedAt ??= time) + limit;
  if (time >= deadline) return reject(new Error(`${subject} timed out after ${limit / 1000} s`));
  if (isActive(waits) || isActive(timers)) supervised.activeAt = undefined;
  else if (waits.size + timers.size === 0 || time - (supervised.activeAt ??= time) > BACKGROUND_MS_MAX) {
    return reject(new StalledError(`${subject} is waiting for a promise that will never settle`));
  }

  const timer = nextTimer();
  const timeout = Math.min(timer?.at ?? Infinity, deadline, time + CHECK_INTERVAL_MS) - time;
  // Timers and I/O take turns, so that neither starves the other.
  prefersTimer = (timeout > 0 || (!prefersTimer && waits.size > 0)) && pollOnce(timeout);
  if (prefersTimer || !timer || timer.at > now()) return;
  if (timer.repeats) timer.at = now() + timer.delay;
  else timers.delete(timer.id);
  isBackground = timer.isBackground;
  run(timer.callback, timer.values);
}

function isActive(tasks) {
  for (const task of tasks.values()) if (!task.isBackground) return true;
  return false;
}

/** Wakes the resource that has waited longest among those that are ready, and returns whether there was one. */
function pollOnce(timeout) {
  const handles = [...waits.keys()];
  handles.forEach((handle, index) => (listBuffer[index] = waits.get(handle).pollable));
  listBuffer[handles.length] = clock['subscribe-duration'](BigInt(Math.ceil(Math.max(timeout, 0) * 1e6)));
  const result = poll(listAddress, handles.length + 1);
  const handle = handles[Math.min(...takeList(result, Int32Array))];
  free(result);
  pollable.drop(listBuffer[handles.length]);
  if (handle === undefined) return false;
  isBackground = waits.get(handle).isBackground;
  wake(handle);
  return true;
}
