// Carries the context of AsyncLocalStorage, which Node.js calls a frame, from one promise job to the next.
//
// The engine has no hook for that, so this module puts markers in the job queue. Nothing runs before an application
// refers to AsyncLocalStorage.
// - `await` and `then` read the promise's `constructor`. A getter adds a reaction that precedes theirs, and that sets
//   the frame of the next job.
// - Any other job gets the frame in which it was queued. A marker records each change of the frame. Markers belong to a
//   separate JSContext, which is how `runMicrotasks` recognizes them without running them.
import { enqueueJob, native, scratch, setCallback } from './engine.js';

const NO_FRAME = Symbol('no frame');
const HOOK_BEFORE = 1;
const HOOK_RESOLVE = 3;

const { resolve: promiseResolve } = Promise;
const { then } = Promise.prototype;
const noop = () => {};

export let currentFrame;
let markerContext = 0;
let markerJob;
/** The most recent marker in the queue, and the most recent one that has left it. Each links to its successor. */
let lastQueued = { frame: undefined, next: undefined };
let lastRun = lastQueued;
let frameOfNextJob = NO_FRAME;
let isMarking = true;

export function setFrame(frame) {
  currentFrame = frame;
  if (frame === lastQueued.frame) return;
  lastQueued = lastQueued.next = { frame, next: undefined };
  native.JS_EnqueueJob(markerContext, markerJob, 0, 0);
}

/** Runs jobs until the queue is empty. Throws what a job throws. */
export function runMicrotasks() {
  if (markerContext !== 0) return runTrackedJobs();
  let status;
  do {
    status = native.JS_ExecutePendingJob(scratch);
  } while (status > 0 && markerContext === 0);
  if (status < 0) throw native.JS_GetException();
  if (markerContext !== 0) runTrackedJobs();
}

function runTrackedJobs() {
  const outer = currentFrame;
  for (let context; (context = native.JS_GetPendingJobContext()) !== 0;) {
    if (context === markerContext) {
      lastRun = lastRun.next;
    } else {
      setFrame(frameOfNextJob === NO_FRAME ? lastRun.frame : frameOfNextJob);
      frameOfNextJob = NO_FRAME;
    }
    if (native.JS_ExecutePendingJob(scratch) < 0) throw native.JS_GetException();
  }
  // Code that only reads a promise's `constructor` leaves a marker without a job.
  frameOfNextJob = NO_FRAME;
  setFrame(outer);
}

export function startTracking() {
  if (markerContext !== 0) return;
  markerContext = native.JS_NewContextRaw();
  markerJob = setCallback('marker_job', noop);

  Object.defineProperty(Promise.prototype, 'constructor', {
    get() {
      if (isMarking && native.JS_PromiseState(this) >= 0) markReaction(this);
      return Promise;
    },
    set(value) {
      Object.defineProperty(this, 'constructor', { value, writable: true, configurable: true });
    },
  });
  // A marker counts as a handler, which would hide an unhandled rejection.
  Promise.resolve = function resolve(value) {
    return withoutMarking(promiseResolve, this, value);
  };
  // A subclass hides the getter.
  Object.assign(Promise.prototype, {
    // biome-ignore lint/suspicious/noThenProperty: replaces the standard method
    then(onFulfilled, onRejected) {
      if (Object.getPrototypeOf(this) === Promise.prototype) return then.call(this, onFulfilled, onRejected);
      return withoutMarking(then, this, bindFrame(onFulfilled), bindFrame(onRejected));
    },
  });
  trackThenables();
}

/** `await` wraps a thenable in a promise, which code with another frame can resolve. */
function trackThenables() {
  const frames = new WeakMap();
  const hook = (_context, event, promise) => {
    if (event === HOOK_BEFORE) frames.set(promise, currentFrame);
    else if (event === HOOK_RESOLVE && frames.has(promise)) requeueFrame(frames.get(promise));
  };
  native.JS_SetPromiseHook(setCallback('promise_hook', hook), 0);
}

function requeueFrame(frame) {
  if (frame !== currentFrame) enqueueJob(() => (frameOfNextJob = frame));
}

function markReaction(promise) {
  const frame = currentFrame;
  const marker = () => void (frameOfNextJob = frame);
  withoutMarking(then, promise, marker, marker);
}

function withoutMarking(method, receiver, first, second) {
  const wasMarking = isMarking;
  isMarking = false;
  try {
    return method.call(receiver, first, second);
  } finally {
    isMarking = wasMarking;
  }
}

function bindFrame(callback) {
  if (typeof callback !== 'function') return callback;
  const frame = currentFrame;
  return (value) => {
    setFrame(frame);
    return callback(value);
  };
}
