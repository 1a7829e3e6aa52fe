/** Time slicing tests, using a fake clock. */
import { expect, onTestFinished, test, vi } from "vitest";
import { timeSlice } from "./timeSlice";

test("yields during a long computation, then processes only the latest input", () => {
  vi.useFakeTimers();
  let clockMs = 0;
  vi.spyOn(performance, "now").mockImplementation(() => clockMs);
  onTestFinished(() => void vi.useRealTimers());
  const results: number[] = [];
  const submit = timeSlice(
    function* (steps: number) {
      for (let step = 0; step < steps; step++) {
        clockMs += 1;
        yield;
      }
      return steps;
    },
    (result) => results.push(result),
  );
  for (const steps of [2, 100, 50, 3]) submit(steps);
  expect(results).toEqual([2]);
  vi.runAllTimers();
  expect(results).toEqual([2, 100, 3]);
});
