/** Polls an endpoint that cannot be watched. */
import { useEffect, useState } from "react";
import { type ApiError, json, toApiError } from "./client";

const REFRESH_MS = 5000;
/** A server that takes longer is reported as not responding. Without a quorum, a response takes several seconds. */
const TIMEOUT_MS = 30_000;

/** The latest response. If `error` is also set, `value` is from an earlier request. */
export interface Polled<T> {
  value?: T;
  error?: ApiError;
}

/**
 * Requests `path` repeatedly while the tab is visible, and when `version` changes. Stops after a 403 or 404, and once
 * the response `isFinal`.
 */
export function usePolled<T>(
  path: string | undefined,
  version?: string,
  intervalMs = REFRESH_MS,
  isFinal?: (value: T) => boolean,
): Polled<T> {
  const [state, setState] = useState<Polled<T>>({});
  // biome-ignore lint/correctness/useExhaustiveDependencies: a new version restarts polling
  useEffect(() => {
    if (!path) return setState({});
    const abort = new AbortController();
    let timer: ReturnType<typeof setTimeout>;
    const poll = async (isFirst: boolean) => {
      try {
        const signal = AbortSignal.any([abort.signal, AbortSignal.timeout(TIMEOUT_MS)]);
        if (isFirst || !document.hidden) {
          const value = await json<T>(path, { signal });
          setState({ value });
          if (isFinal?.(value)) return;
        }
      } catch (thrown) {
        if (abort.signal.aborted) return;
        const error = toApiError(thrown);
        if (error.code === 403 || error.code === 404) return setState({ error });
        setState(({ value }) => ({ value, error }));
      }
      if (!abort.signal.aborted) timer = setTimeout(poll, intervalMs, false);
    };
    void poll(true);
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [path, version, intervalMs]);
  return state;
}
