/** Streams the metrics history while a view is mounted. */
import { useEffect, useState } from "react";
import { useCan } from "../api/access";
import { type ApiError, type Query, toApiError } from "../api/client";
import { builtIn } from "../api/resources";
import { streamLines } from "../api/socket";
import { Store, useStore } from "../store";
import { History, type Line, type SeriesKind } from "./history";

const PATH = "/ui/api/history";
/** The server's built-in retention period. Longer ranges require Prometheus. */
export const HOUR_SECONDS = 3600;
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 30_000;
const POD_METRICS = builtIn("metrics.k8s.io", "pods", "PodMetrics", true, "v1beta1");
const NODE_METRICS = builtIn("metrics.k8s.io", "nodes", "NodeMetrics", false, "v1beta1");

/** The time range of all charts, in seconds. */
export const range = new Store(HOUR_SECONDS);

/** Wraps the history, which is mutated in place. A new wrapper is created for each sample to trigger a render. */
export interface Numbers {
  history: History;
  /** Whether the user lacks permission to read metrics. */
  denied?: boolean;
  error?: ApiError;
}

const NOTHING: Numbers = { history: new History(HOUR_SECONDS) };
const DENIED: Numbers = { ...NOTHING, denied: true };

/** Streams series of the given kinds, optionally filtered by namespace and name. */
export function useHistory(kinds: SeriesKind[], namespace = "", name?: string): Numbers {
  const seconds = useStore(range);
  const isAllowed = useCan("list", kinds.includes("node") ? NODE_METRICS : POD_METRICS, {
    namespace: namespace || undefined,
  });
  const key = JSON.stringify([seconds, { kinds: kinds.join(), namespace, name }]);
  const [latest, setLatest] = useState({ key: "", numbers: NOTHING });
  useEffect(() => {
    if (!isAllowed) return;
    const [seconds, query] = JSON.parse(key) as [number, Query];
    const abort = new AbortController();
    const publish = (numbers: Numbers) => abort.signal.aborted || setLatest({ key, numbers });
    void follow(new History(seconds), query, publish, abort.signal);
    return () => abort.abort();
  }, [key, isAllowed]);
  if (isAllowed === false) return DENIED;
  return latest.key === key ? latest.numbers : NOTHING;
}

/** Reconnects live streams, which the server closes periodically. Prometheus ranges are fetched once. */
async function follow(history: History, scope: Query, publish: (numbers: Numbers) => void, signal: AbortSignal) {
  const isLive = history.seconds <= HOUR_SECONDS;
  for (let pauseMs = RETRY_MS_MIN; !signal.aborted; pauseMs = Math.min(2 * pauseMs, RETRY_MS_MAX)) {
    const query = isLive ? { ...scope, since: history.times.at(-1) } : { ...scope, range: history.seconds };
    let isSynced = false;
    const onLine = (text: string) => {
      const line: Line = JSON.parse(text);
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
    if (isSynced) pauseMs = RETRY_MS_MIN;
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}
