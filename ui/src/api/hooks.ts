/** The API as React hooks. Components that ask for the same collection share one watch. */
import { useCallback, useEffect, useMemo, useState, useSyncExternalStore } from "react";
import { token } from "../session/token";
import { type ApiError, toApiError } from "./client";
import { apiPath, type Resource } from "./resources";
import type { KubeObject, Row, Stored } from "./types";
import { type Collection, type Form, LOADING, Watch, type WatchSpec } from "./watch";

/** Which objects of a resource. An absent or empty namespace means all. */
export interface Selection {
  namespace?: string;
  labelSelector?: string;
  fieldSelector?: string;
}

/** The live objects of a resource. Without a resource nothing is asked, and the collection is empty. */
export function useList<T = KubeObject>(resource: Resource | undefined, selection?: Selection): Collection<Stored<T>> {
  return useWatch(resource && watchSpec(resource, "objects", selection));
}

/** The live rows of a resource, with the server's columns. */
export function useTable(resource: Resource | undefined, selection?: Selection): Collection<Row> {
  return useWatch(resource && watchSpec(resource, "table", selection));
}

/** The live metadata of a resource's objects. */
export function useMetadata(resource: Resource | undefined, selection?: Selection): Collection<KubeObject> {
  return useWatch(resource && watchSpec(resource, "metadata", selection));
}

/** One live object. It is undefined while loading, after an error, and while no such object exists. */
export function useObject<T = KubeObject>(resource: Resource | undefined, namespace: string | undefined, name: string) {
  const { items, loading, error } = useList<T>(resource, { namespace, fieldSelector: nameSelector(name) });
  return { object: items[0], loading, error };
}

/** The field selector for one name. */
export function nameSelector(name: string): string {
  return `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}`;
}

/** The result of one asynchronous call, made again when `key` changes. No call is made without a key. */
export function useAsync<T>(key: string | undefined, call: (signal: AbortSignal) => Promise<T>) {
  const [result, setResult] = useState<{ key: string; value?: T; error?: ApiError }>();
  // biome-ignore lint/correctness/useExhaustiveDependencies: the key stands for everything that the call depends on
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

/** The state of something that the user sets off. `run` never throws: a failure becomes `error`. */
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

/** How long a watch outlives its last reader, so that going back to a view shows it at once. */
const LINGER_MS = 10_000;
const EMPTY: Collection<never> = { ...LOADING, loading: false };

interface SharedWatch {
  watch: Watch;
  readers: number;
  timer?: ReturnType<typeof setTimeout>;
}

const shared = new Map<string, SharedWatch>();

// What one user has read is not shown to the next.
token.subscribe(() => {
  for (const { watch } of shared.values()) watch.stop();
  shared.clear();
});

/** Several collections at once, in the order of `specs`. */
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
        // A view that is on its way out after signing out asks for nothing.
        if (!token.get()) return last;
        const now = keys.map((key) => entryFor(key).watch.store.get());
        if (now.some((collection, index) => collection !== last[index])) last = now;
        return last;
      },
    };
  }, [allKeys]);
  return useSyncExternalStore(source.subscribe, source.get) as Collection<T>[];
}

/** What `useWatches` takes for a resource. */
export function watchSpec(resource: Resource & { verbs?: string[] }, form: Form, selection: Selection = {}): WatchSpec {
  return {
    path: apiPath(resource, selection.namespace),
    form,
    labelSelector: selection.labelSelector || undefined,
    fieldSelector: selection.fieldSelector || undefined,
    listOnly: resource.verbs?.includes("watch") === false || undefined,
  };
}

/** One collection; without a spec an empty one. */
export function useWatch<T>(spec: WatchSpec | undefined): Collection<T> {
  return useWatches<T>(spec ? [spec] : [])[0] ?? EMPTY;
}

/** Starts the watch that a view is about to read. */
export function prefetch(spec: WatchSpec): void {
  entryFor(JSON.stringify(spec));
}

/** A watch starts as soon as a rendering asks for it, so that the request runs while the page is laid out. */
function entryFor(key: string): SharedWatch {
  let entry = shared.get(key);
  if (!entry) {
    entry = { watch: new Watch(JSON.parse(key)), readers: 0 };
    shared.set(key, entry);
    linger(key, entry);
  }
  return entry;
}

function acquire(key: string, listener: () => void): () => void {
  const entry = entryFor(key);
  clearTimeout(entry.timer);
  entry.readers += 1;
  const unsubscribe = entry.watch.store.subscribe(listener);
  return () => {
    unsubscribe();
    entry.readers -= 1;
    if (entry.readers === 0) linger(key, entry);
  };
}

function linger(key: string, entry: SharedWatch): void {
  entry.timer = setTimeout(() => {
    entry.watch.stop();
    if (shared.get(key) === entry) shared.delete(key);
  }, LINGER_MS);
}
