/** Time slicing for long computations, so that they do not block rendering. */
import { useEffect, useState } from "react";

/** A computation that yields wherever it may be interrupted. */
export type Steps<T> = Generator<void, T>;

/** How long to run before yielding to the browser. Shorter than one frame. */
const SLICE_MS = 5;
/** After each computation, idle for this multiple of its duration to limit CPU usage. */
const IDLE_FACTOR = 6;

/**
 * Returns the latest completed result. If `input` changes during a computation, only the newest value is processed
 * next.
 */
export function useTimeSliced<I, T>(input: I, compute: (input: I) => Steps<T>): T | undefined {
  const [result, setResult] = useState<T>();
  const [submit] = useState(() =>
    timeSlice(function* (input: I) {
      try {
        const value = yield* compute(input);
        return () => value;
      } catch (error) {
        // Rethrow during render to reach the error boundary. Throwing in a timer would silently leave the view stale.
        return () => {
          throw error;
        };
      }
    }, setResult),
  );
  useEffect(() => submit(input), [submit, input]);
  return result;
}

/** Returns a function that schedules `compute` for an input and passes the result to `publish`. */
export function timeSlice<I, T>(compute: (input: I) => Steps<T>, publish: (result: T) => void): (input: I) => void {
  let waiting: { input: I } | undefined;
  let isBusy = false;
  const begin = () => {
    const steps = waiting && compute(waiting.input);
    waiting = undefined;
    isBusy = steps !== undefined;
    if (steps) advance(steps, 0);
  };
  const advance = (steps: Steps<T>, spentMs: number) => {
    const startedAt = performance.now();
    let step = steps.next();
    while (!step.done && performance.now() - startedAt < SLICE_MS) step = steps.next();
    const totalMs = spentMs + performance.now() - startedAt;
    if (!step.done) return void setTimeout(() => advance(steps, totalMs));
    publish(step.value);
    // Skip the idle period after a single slice, so that lists appear promptly during page load.
    if (spentMs > 0) setTimeout(begin, totalMs * IDLE_FACTOR);
    else begin();
  };
  return (input) => {
    waiting = { input };
    if (!isBusy) begin();
  };
}
