/** Streams the metrics history while a view is mounted. */
import { useEffect, useState } from "react";
import { useCan } from "../api/access";
import { type ApiError, type Query, toApiError } from "../api/client";
import { builtIn } from "../api/resources";
import { streamLines } from "../api/socket";
import { Store, useStore } from "../store";
import { History, type SeriesKind, type StreamMessage } from "./history";

const PATH = "/ui/api/history";
/** The server's built-in retention period. Longer ranges require Prometheus. */
export const HOUR_SECONDS = 3600;
const MIN_RETRY_MS = 500;
const MAX_RETRY_MS = 30_000;
const POD_METRICS = builtIn("metrics.k8s.io", "pods", "PodMetrics", true, "v1beta1");
const NODE_METRICS = builtIn("metrics.k8s.io", "nodes", "NodeMetrics", false, "v1beta1");

/** The time range of all charts, in seconds. */
export const range = new Store(HOUR_SECONDS);

/** Wraps the history, which is mutated in place. A new wrapper is created for each sample to trigger a render. */
export interface Metrics {
  history: History;
  /** Whether the user lacks permission to read metrics. */
  denied?: boolean;
  error?: ApiError;
}

const EMPTY_METRICS: Metrics = { history: new History(HOUR_SECONDS) };
const DENIED: Metrics = { ...EMPTY_METRICS, denied: true };

/** Streams series of the given kinds, optionally filtered by namespace and name. */
export function useMetrics(kinds: SeriesKind[], namespace = "", name?: string): Metrics {
  const seconds = useStore(range);
  const isAllowed = useCan("list", kinds.includes("node") ? NODE_METRICS : POD_METRICS, {
    namespace: namespace || undefined,
  });
  const key = JSON.stringify([seconds, { kinds: kinds.join(), namespace, name }]);
  const [latest, setLatest] = useState({ key: "", metrics: EMPTY_METRICS });
  useEffect(() => {
    if (!isAllowed) return;
    const [seconds, query] = JSON.parse(key) as [number, Query];
    const abort = new AbortController();
    const publish = (metrics: Metrics) => abort.signal.aborted || setLatest({ key, metrics });
    void follow(new History(seconds), query, publish, abort.signal);
    return () => abort.abort();
  }, [key, isAllowed]);
  if (isAllowed === false) return DENIED;
  return latest.key === key ? latest.metrics : EMPTY_METRICS;
}

/** Reconnects live streams, which the server closes periodically. Prometheus ranges are fetched once. */
async function follow(history: History, scope: Query, publish: (metrics: Metrics) => void, signal: AbortSignal) {
  const isLive = history.seconds <= HOUR_SECONDS;
  for (let pauseMs = MIN_RETRY_MS; !signal.aborted; pauseMs = Math.min(2 * pauseMs, MAX_RETRY_MS)) {
    const query = isLive ? { ...scope, since: history.times.at(-1) } : { ...scope, range: history.seconds };
    let isSynced = false;
    const onLine = (text: string) => {
      const line: StreamMessage = JSON.parse(text);
      history.add(line);
      isSynced ||= line.synced === true;
      if (isSynced) publish({ history });
    };
    try {
      await streamLines(PATH, { query, signal, onLine });
      if (!isLive) return publish({ history });
    } catch (thrown) {
      // The shell already reports connection errors, so keep showing the existing data.
      const error = toApiError(thrown);
      if (error.code !== 0) publish({ history, error });
      if (error.code >= 400 && error.code < 500) return;
    }
    if (isSynced) pauseMs = MIN_RETRY_MS;
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}
