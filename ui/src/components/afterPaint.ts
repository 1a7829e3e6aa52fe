/** Defers non-urgent rendering until after the next paint. */
import { useEffect, useState } from "react";
import { nextPaint } from "../api/priority";

/** Returns `value` delayed by one frame, so that urgent updates are painted before derived state is computed. */
export function useAfterPaint<T>(value: T, initial = value): T {
  const [deferredValue, setDeferredValue] = useState(initial);
  useEffect(() => void nextPaint().then(() => setDeferredValue(() => value)), [value]);
  return deferredValue;
}
