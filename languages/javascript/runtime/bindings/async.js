// The bindings that connect the library's ticks, timers and asynchronous contexts to the event loop.
import { currentFrame, runMicrotasks, setFrame } from '../context.js';
import { enqueueJob, native, setCallback } from '../engine.js';
import { unsupported } from '../errors.js';
import { library, now, timers } from '../loop.js';

const noop = () => {};

export function taskQueue({ binding }) {
  const { kPromiseHandlerAddedAfterReject, kPromiseRejectWithNoHandler } = binding.promiseRejectEvents;
  return {
    enqueueMicrotask: enqueueJob,
    runMicrotasks,
    tickInfo: library.tickInfo,
    setTickCallback: (callback) => (library.processTicks = callback),
    setPromiseRejectCallback(callback) {
      const track = (_context, promise, reason, isHandled) => {
        callback(isHandled ? kPromiseHandlerAddedAfterReject : kPromiseRejectWithNoHandler, promise, reason);
      };
      native.JS_SetHostPromiseRejectionTracker(setCallback('track_rejection', track), 0);
    },
  };
}

export function timersBinding() {
  return {
    getLibuvNow: () => Math.floor(now()),
    immediateInfo: library.immediateInfo,
    scheduleTimer: (milliseconds) => (timers.deadline = Math.floor(now()) + milliseconds),
    setupTimers: (processImmediate, processTimers) => Object.assign(library, { processImmediate, processTimers }),
    // The loop reads the count in `immediateInfo` instead.
    toggleImmediateRef: noop,
    toggleTimerRef: (isReferenced) => (timers.isReferenced = isReferenced),
  };
}

export function asyncContextFrame() {
  return { getContinuationPreservedEmbedderData: () => currentFrame, setContinuationPreservedEmbedderData: setFrame };
}

/** Keeps the library's stack of asynchronous IDs. Hooks are rejected, because promises and I/O would not call them. */
export function asyncWrap({ binding }) {
  const { async_hook_fields: counts, async_id_fields: ids, constants } = binding;
  const { kAsyncIdCounter, kDefaultTriggerAsyncId, kExecutionAsyncId, kStackLength, kTriggerAsyncId } = constants;
  ids[kAsyncIdCounter] = 1;
  ids[kDefaultTriggerAsyncId] = -1;
  return {
    setupHooks: noop,
    setCallbackTrampoline: noop,
    registerDestroyHook: noop,
    queueDestroyAsyncId: noop,
    executionAsyncResource: noop,
    setPromiseHooks(...hooks) {
      if (hooks.some(Boolean)) throw unsupported('async_hooks.createHook');
    },
    // The library calls this when the stack is full.
    pushAsyncContext(asyncId, triggerAsyncId) {
      const stack = new Float64Array(binding.async_ids_stack.length * 2);
      stack.set(binding.async_ids_stack);
      stack.set([ids[kExecutionAsyncId], ids[kTriggerAsyncId]], 2 * counts[kStackLength]++);
      binding.async_ids_stack = stack;
      ids[kExecutionAsyncId] = asyncId;
      ids[kTriggerAsyncId] = triggerAsyncId;
    },
    clearAsyncIdStack() {
      binding.execution_async_resources.length = 0;
      counts[kStackLength] = 0;
      ids[kExecutionAsyncId] = 0;
      ids[kTriggerAsyncId] = 0;
    },
  };
}
