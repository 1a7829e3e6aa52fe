/** Defers non-urgent rendering until after the next paint. */
import { useEffect, useState } from "react";
import { painted } from "../api/priority";

/** Returns `value` delayed by one frame, so that urgent updates are painted before derived state is computed. */
export function useAfterPaint<T>(value: T, initial = value): T {
  const [late, setLate] = useState(initial);
  useEffect(() => void painted().then(() => setLate(() => value)), [value]);
  return late;
}
