/** React hooks for the API. Components that use the same collection share one watch. */
import { useCallback, useEffect, useMemo, useState, useSyncExternalStore } from "react";
import { token } from "../session/token";
import { type ApiError, toApiError } from "./client";
import { apiPath, type Resource } from "./resources";
import type { KubeObject, Row, Stored } from "./types";
import { type Collection, type ListFormat, LOADING, Watch, type WatchSpec } from "./watch";

/** Filters for a list or watch. An unset or empty namespace selects all namespaces. */
export interface ListOptions {
  namespace?: string;
  labelSelector?: string;
  fieldSelector?: string;
}

/** Watches a resource's objects. If `resource` is undefined, sends no request and returns an empty collection. */
export function useList<T = KubeObject>(
  resource: Resource | undefined,
  selection?: ListOptions,
): Collection<Stored<T>> {
  return useWatch(resource && watchSpec(resource, "objects", selection));
}

/** Watches a resource as a server-side Table. */
export function useTable(resource: Resource | undefined, selection?: ListOptions): Collection<Row> {
  return useWatch(resource && watchSpec(resource, "table", selection));
}

/** Watches only the metadata of a resource's objects. */
export function useMetadata(resource: Resource | undefined, selection?: ListOptions): Collection<KubeObject> {
  return useWatch(resource && watchSpec(resource, "metadata", selection));
}

/** Watches one object. `object` is undefined while loading, if loading fails, or if the object does not exist. */
export function useObject<T = KubeObject>(resource: Resource | undefined, namespace: string | undefined, name: string) {
  const { items, loading, error } = useList<T>(resource, { namespace, fieldSelector: nameSelector(name) });
  return { object: items[0], loading, error };
}

/** Builds a field selector that matches an object name. */
export function nameSelector(name: string): string {
  return `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}`;
}

/** Runs an async function and reruns it when `key` changes. Does nothing while `key` is undefined. */
export function useAsync<T>(key: string | undefined, call: (signal: AbortSignal) => Promise<T>) {
  const [result, setResult] = useState<{ key: string; value?: T; error?: ApiError }>();
  // biome-ignore lint/correctness/useExhaustiveDependencies: the key covers all dependencies of the call
  useEffect(() => {
    if (key === undefined) return;
    const abort = new AbortController();
    call(abort.signal).then(
      (value) => abort.signal.aborted || setResult({ key, value }),
      (error) => abort.signal.aborted || setResult({ key, error: toApiError(error) }),
    );
    return () => abort.abort();
  }, [key]);
  const current = result?.key === key ? result : undefined;
  return { value: current?.value, error: current?.error, loading: key !== undefined && !current };
}

/** Tracks a user-triggered action. `run` never throws; failures are stored in `error`. */
export function useAction() {
  const [state, setState] = useState<{ pending: boolean; error?: ApiError }>({ pending: false });
  const run = useCallback(async (action: () => Promise<unknown>) => {
    setState({ pending: true });
    try {
      await action();
      setState({ pending: false });
    } catch (error) {
      setState({ pending: false, error: toApiError(error) });
    }
  }, []);
  return { ...state, run };
}

/** How long a watch stays open without subscribers, so that navigating back renders immediately. */
const KEEP_ALIVE_MS = 10_000;
const EMPTY: Collection<never> = { ...LOADING, loading: false };

interface SharedWatch {
  watch: Watch;
  subscribers: number;
  timer?: ReturnType<typeof setTimeout>;
}

const shared = new Map<string, SharedWatch>();

// Clear cached data when the user changes.
token.subscribe(() => {
  for (const { watch } of shared.values()) watch.stop();
  shared.clear();
});

/** Watches several collections and returns them in the order of `specs`. */
export function useWatches<T = KubeObject>(specs: WatchSpec[]): Collection<T>[] {
  const allKeys = JSON.stringify(specs);
  const source = useMemo(() => {
    const keys = (JSON.parse(allKeys) as WatchSpec[]).map((spec) => JSON.stringify(spec));
    let last: Collection<KubeObject>[] = [];
    return {
      subscribe(listener: () => void) {
        const releases = keys.map((key) => acquire(key, listener));
        return () => {
          for (const release of releases) release();
        };
      },
      get() {
        // Do not start watches from a view that is unmounting after sign-out.
        if (!token.get()) return last;
        const now = keys.map((key) => entryFor(key).watch.store.get());
        if (now.some((collection, index) => collection !== last[index])) last = now;
        return last;
      },
    };
  }, [allKeys]);
  return useSyncExternalStore(source.subscribe, source.get) as Collection<T>[];
}

/** Builds the `WatchSpec` for a resource. */
export function watchSpec(
  resource: Resource & { verbs?: string[] },
  format: ListFormat,
  selection: ListOptions = {},
): WatchSpec {
  return {
    path: apiPath(resource, selection.namespace),
    format,
    labelSelector: selection.labelSelector || undefined,
    fieldSelector: selection.fieldSelector || undefined,
    listOnly: resource.verbs?.includes("watch") === false || undefined,
  };
}

/** Watches one collection. Returns an empty collection if `spec` is undefined. */
export function useWatch<T>(spec: WatchSpec | undefined): Collection<T> {
  return useWatches<T>(spec ? [spec] : [])[0] ?? EMPTY;
}

/** Starts a watch before the view that needs it renders. */
export function prefetch(spec: WatchSpec): void {
  entryFor(JSON.stringify(spec));
}

/** Gets or starts a shared watch. Called during render so that the request overlaps with layout. */
function entryFor(key: string): SharedWatch {
  let entry = shared.get(key);
  if (!entry) {
    entry = { watch: new Watch(JSON.parse(key)), subscribers: 0 };
    shared.set(key, entry);
    scheduleStop(key, entry);
  }
  return entry;
}

function acquire(key: string, listener: () => void): () => void {
  const entry = entryFor(key);
  clearTimeout(entry.timer);
  entry.subscribers += 1;
  const unsubscribe = entry.watch.store.subscribe(listener);
  return () => {
    unsubscribe();
    entry.subscribers -= 1;
    if (entry.subscribers === 0) scheduleStop(key, entry);
  };
}

function scheduleStop(key: string, entry: SharedWatch): void {
  entry.timer = setTimeout(() => {
    entry.watch.stop();
    if (shared.get(key) === entry) shared.delete(key);
  }, KEEP_ALIVE_MS);
}
