/** The last hour of an App's requests, as the applications API returns it (crates/apps/apps-api/src/traffic.rs). */
import { History } from "../charts/history";

const HOUR_SECONDS = 3600;
/** The rates of a shorter interval are too imprecise to show. */
const INTERVAL_SECONDS_MIN = 15;
const GAP_REASONS = {
  Offline: "is offline",
  Unreachable: "did not respond",
  NotQueried: "was not queried, because there are too many gateways",
  StartedLater: "started during this period",
  TooManyRoutes: "has too many active routes to record them all",
};

/** The requests that all gateways have served. */
export interface Traffic {
  /** Unset if no gateway responded. */
  total?: Interval;
  intervals: Interval[];
  failures: FailedRequest[];
  gateways: number;
  incompleteGateways: number;
  gaps: { node: string; reason: keyof typeof GAP_REASONS }[];
}

/** The requests that were completed in an interval. */
export interface Interval {
  start: string;
  seconds: number;
  requests: number;
  clientErrors: number;
  serverErrors: number;
  latency?: Record<"p50" | "p95" | "p99", number>;
}

/** A request that got a 5xx response, or whose response was interrupted. */
export interface FailedRequest {
  time: string;
  method: string;
  path: string;
  status: number;
  seconds: number;
  message?: string;
}

/** Converts intervals to a history with one route series, which has a point at the end of each interval. */
export function toHistory(intervals: readonly Interval[]): History {
  const history = new History(HOUR_SECONDS);
  history.add({ series: [{ id: 0, kind: "route", name: "" }] });
  for (const { start, seconds, requests, serverErrors, latency } of mergeShortEnd(intervals)) {
    const percentiles = [latency?.p50 ?? null, latency?.p95 ?? null, latency?.p99 ?? null];
    history.add({
      time: Date.parse(start) / 1000 + seconds,
      points: [[0, requests / seconds, serverErrors / seconds, ...percentiles]],
    });
  }
  return history;
}

/** Adds a minute that has only just begun to the previous one. The latency is that of the busier one. */
function mergeShortEnd(intervals: readonly Interval[]): readonly Interval[] {
  const previous = intervals.at(-2);
  const last = intervals.at(-1);
  if (!previous || !last || last.seconds >= INTERVAL_SECONDS_MIN) return intervals;

  const merged = {
    ...(last.requests > previous.requests ? last : previous),
    start: previous.start,
    seconds: previous.seconds + last.seconds,
    requests: previous.requests + last.requests,
    clientErrors: previous.clientErrors + last.clientErrors,
    serverErrors: previous.serverErrors + last.serverErrors,
  };
  return [...intervals.slice(0, -2), merged];
}

/** Explains whose requests are missing. Empty if the traffic is complete. */
export function describeGaps({ gaps, incompleteGateways }: Traffic): string {
  const sentences = gaps.map(({ node, reason }) => `The gateway on ${node} ${GAP_REASONS[reason]}.`);
  const unlisted = incompleteGateways - gaps.length;
  if (unlisted > 0) sentences.push(`Other gateways with missing requests: ${unlisted}.`);
  return sentences.join(" ");
}
