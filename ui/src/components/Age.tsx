/** Live-updating ages, driven by one shared timer. */
import { useSyncExternalStore } from "react";
import { Store } from "../store";

const clock = new Store(Date.now());
setInterval(() => clock.set(Date.now()), 1000);

/** Shows the time elapsed since `time` (RFC 3339). */
export function Age({ time }: { time: string | undefined }) {
  const text = useSyncExternalStore(clock.subscribe, () => (time ? formatAge(clock.get() - Date.parse(time)) : "–"));
  return (
    <time dateTime={time} title={time}>
      {text}
    </time>
  );
}

/** Shows a past time (RFC 3339), such as `2m ago`. */
export function Ago({ time }: { time: string | undefined }) {
  return (
    <>
      <Age time={time} /> ago
    </>
  );
}

/** Shows the time until a deadline (RFC 3339), such as `in 5h`, or the time since, such as `2m ago`. */
export function Deadline({ time }: { time: string }) {
  const text = useSyncExternalStore(clock.subscribe, () => {
    const remainingMs = Date.parse(time) - clock.get();
    return remainingMs > 0 ? `in ${formatAge(remainingMs)}` : `${formatAge(-remainingMs)} ago`;
  });
  return (
    <time dateTime={time} title={time}>
      {text}
    </time>
  );
}

/** Formats a duration with a single unit, such as `45s`, `12m`, `5h` or `3d`. */
export function formatAge(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)}m`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)}h`;
  return `${Math.floor(seconds / 86400)}d`;
}
