// The event loop. Like libuv's, each turn runs timers, completed operations, I/O and immediates, in that order.
import { currentFrame, runMicrotasks, setFrame } from './context.js';
import { addressOf, native, scratch, scratchIndex, words } from './engine.js';
import { ageWeakTargets } from './weak-references.js';

const poll = native['wasi:io/poll#poll'];
const dropPollable = native['wasi:io/poll#[resource-drop]pollable'];
const subscribeDuration = native['wasi:clocks/monotonic-clock#subscribe-duration'];
const readClock = native['wasi:clocks/monotonic-clock#now'];

/** What the library shares with the loop. The bindings `errors`, `task_queue` and `timers` fill it in. */
export const library = {
  handleUncaught: undefined,
  processImmediate: undefined,
  processTicks: undefined,
  processTimers: undefined,
  /** The numbers of immediates and of referenced immediates, and whether an exception has interrupted them. */
  immediateInfo: new Uint32Array(3),
  /** Whether there are ticks, and rejections to report. */
  tickInfo: new Uint8Array(2),
};
/** When the earliest timer expires, and whether timers keep the process running. */
export const timers = { deadline: Infinity, isReferenced: false };

/** The active watchers, and the handles of their pollables. There is always a spare element for the timeout. */
const watchers = [];
let pollables = new Int32Array(64);
let pollablesAddress = addressOf(pollables);
let referencedCount = 0;
let deferred = [];
let origin;
let depth = 0;

/** The time at which the current turn stopped waiting. Reading the clock is a call to the host. */
export let turnTime = 0;
/** How long the loop has waited in total, in milliseconds. */
export let idleTime = 0;

/** Starts the clock. Before that, while the snapshot is taken, it reads zero. */
export function startClock() {
  origin = readClock();
}

export const elapsedNanoseconds = () => (origin === undefined ? 0n : readClock() - origin);
/** Milliseconds since the process started. */
export const now = () => Number(elapsedNanoseconds()) / 1e6;

/** Calls a function whenever a pollable is ready, between `start` and `stop`. It owns the pollable. */
export class Watcher {
  index = -1;
  #isReferenced = true;
  #pollable;

  constructor(pollable, callback) {
    this.#pollable = pollable.constructor.handleOf(pollable, true);
    this.callback = callback;
    this.frame = currentFrame;
  }

  start() {
    if (this.index >= 0) return this;
    this.index = watchers.push(this) - 1;
    if (watchers.length === pollables.length) {
      const previous = pollables;
      pollables = new Int32Array(previous.length * 2);
      pollables.set(previous);
      pollablesAddress = addressOf(pollables);
    }
    pollables[this.index] = this.#pollable;
    if (this.#isReferenced) referencedCount++;
    return this;
  }

  stop() {
    if (this.index < 0) return;
    const last = watchers.pop();
    if (last !== this) {
      pollables[this.index] = pollables[last.index];
      watchers[this.index] = last;
      last.index = this.index;
    }
    this.index = -1;
    if (this.#isReferenced) referencedCount--;
  }

  /** Sets whether the watcher keeps the process running while it is active. */
  setReferenced(isReferenced) {
    if (this.index >= 0) referencedCount += isReferenced - this.#isReferenced;
    this.#isReferenced = isReferenced;
  }

  /** Must precede dropping the resource that the pollable is from. */
  close() {
    this.stop();
    if (this.#pollable !== 0) dropPollable(this.#pollable);
    this.#pollable = 0;
  }
}

/** Runs `callback` in a later phase of the loop, with the current frame. */
export function defer(callback) {
  deferred.push({ callback, frame: currentFrame });
}

/** Enters the application: runs `callback` with `frame`, and then the ticks and microtasks. Returns if it succeeded. */
export function enter(callback, frame) {
  const outer = currentFrame;
  let succeeded = false;
  setFrame(frame);
  depth++;
  try {
    callback();
    succeeded = true;
  } catch (error) {
    library.handleUncaught(error, false);
  } finally {
    depth--;
    setFrame(outer);
  }
  if (depth === 0) runTicks();
  return succeeded;
}

/** Runs the ticks and microtasks between two events of one callback, unless application code is on the stack. */
export function checkpoint() {
  if (depth === 1) runTicks();
}

function runTicks() {
  const { tickInfo } = library;
  const outer = currentFrame;
  depth += 2;
  for (let isDone = false; !isDone;) {
    try {
      if (tickInfo[0] === 0) runMicrotasks();
      if (tickInfo[0] !== 0 || tickInfo[1] !== 0) library.processTicks();
      isDone = true;
    } catch (error) {
      library.handleUncaught(error, false);
    }
  }
  depth -= 2;
  setFrame(outer);
}

export function isAlive() {
  const hasTimers = timers.isReferenced && timers.deadline < Infinity;
  return referencedCount > 0 || deferred.length > 0 || hasTimers || library.immediateInfo[1] > 0;
}

/** Returns when nothing is left that keeps the process running. */
export function runLoop() {
  const { immediateInfo } = library;
  turnTime = now();
  while (isAlive()) {
    ageWeakTargets();
    if (timers.deadline <= turnTime) runTimers();
    if (deferred.length > 0) runDeferred();

    const isBusy = deferred.length > 0 || immediateInfo[1] > 0 || !isAlive();
    if (!isBusy || watchers.length > 0) waitForIo(isBusy ? 0 : timers.deadline);
    else turnTime = now();

    if (immediateInfo[0] === 0) continue;
    do {
      enter(library.processImmediate);
    } while (immediateInfo[2] !== 0);
  }
}

function runTimers() {
  // The result is the next expiry, or 0 if there is none. It is negative if no timer is referenced.
  const process = () => {
    const expiry = library.processTimers(Math.floor(now()));
    timers.deadline = Math.abs(expiry) || Infinity;
    timers.isReferenced = expiry > 0;
  };
  while (!enter(process)) {
    // The remaining timers still run after a handler has dealt with an exception.
  }
}

function runDeferred() {
  const batch = deferred;
  deferred = [];
  for (const { callback, frame } of batch) enter(callback, frame);
}

/** Calls the host directly, because the list is passed in every turn. */
function waitForIo(deadline) {
  const startTime = now();
  const timeout = deadline - startTime;
  const count = watchers.length;
  const hasTimeout = timeout < Infinity;
  if (hasTimeout) pollables[count] = subscribeDuration(timeout > 0 ? Math.ceil(timeout * 1e6) : 0);
  poll(pollablesAddress, hasTimeout ? count + 1 : count, scratch);
  if (hasTimeout) dropPollable(pollables[count]);
  turnTime = now();
  idleTime += turnTime - startTime;

  // A callback can start and stop watchers, which changes their indexes.
  const start = words[scratchIndex] >> 2;
  const end = start + words[scratchIndex + 1];
  const ready = [];
  for (let index = start; index < end; index++) {
    if (words[index] < count) ready.push(watchers[words[index]]);
  }
  native.free(start << 2);

  for (const watcher of ready) {
    if (watcher.index >= 0) enter(watcher.callback, watcher.frame);
  }
}
