/** Limits how often a value that changes rapidly takes effect. */
import { useEffect, useRef, useState } from "react";

/** Follows `value`, but changes at most once per `intervalMs`. */
export function useThrottled(value: string, intervalMs: number): string {
  const [current, setCurrent] = useState(value);
  const changedAt = useRef(0);
  useEffect(() => {
    if (value === current) return;
    const update = () => {
      changedAt.current = Date.now();
      setCurrent(value);
    };
    const timer = setTimeout(update, changedAt.current + intervalMs - Date.now());
    return () => clearTimeout(timer);
  }, [value, current, intervalMs]);
  return current;
}
