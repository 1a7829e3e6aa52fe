/** Long computations that leave the page its frames. */
import { useEffect, useState } from "react";

/** A computation that yields wherever it may be interrupted. */
export type Steps<T> = Generator<void, T>;

/** How long it computes before the browser gets a turn: a part of a frame. */
const SLICE_MS = 5;
/** After a computation comes a rest of so many times its length, which bounds its share of a core. */
const REST_FACTOR = 6;

/** The result for a recent `input`. Inputs that come during a computation are skipped, except the last. */
export function useSliced<I, T>(input: I, compute: (input: I) => Steps<T>): T | undefined {
  const [result, setResult] = useState<T>();
  const [submit] = useState(() =>
    sliced(function* (input: I) {
      try {
        const value = yield* compute(input);
        return () => value;
      } catch (error) {
        // Thrown in a timer it would leave the view stale and silent; so it reaches the error boundary.
        return () => {
          throw error;
        };
      }
    }, setResult),
  );
  useEffect(() => submit(input), [submit, input]);
  return result;
}

/** Returns the function that takes inputs. */
export function sliced<I, T>(compute: (input: I) => Steps<T>, publish: (result: T) => void): (input: I) => void {
  let waiting: { input: I } | undefined;
  let isBusy = false;
  const begin = () => {
    const steps = waiting && compute(waiting.input);
    waiting = undefined;
    isBusy = steps !== undefined;
    if (steps) advance(steps, 0);
  };
  const advance = (steps: Steps<T>, spentMs: number) => {
    const began = performance.now();
    let step = steps.next();
    while (!step.done && performance.now() - began < SLICE_MS) step = steps.next();
    const totalMs = spentMs + performance.now() - began;
    if (!step.done) return void setTimeout(() => advance(steps, totalMs));
    publish(step.value);
    // What took one slice needs no rest, so the lists of a page that opens show as they come.
    if (spentMs > 0) setTimeout(begin, totalMs * REST_FACTOR);
    else begin();
  };
  return (input) => {
    waiting = { input };
    if (!isBusy) begin();
  };
}
