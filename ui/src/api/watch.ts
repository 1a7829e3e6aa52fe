/**
 * Keeps a collection up to date with list and watch, like client-go's reflector. Changes are batched, so a busy cluster
 * causes only a few renders per second. Unchanged objects keep their identity.
 */
import { Store } from "../store";
import { ApiError, json, type Query, toApiError } from "./client";
import { prioritize } from "./priority";
import { streamLines } from "./socket";
import { shareStructure } from "./structuralSharing";
import type { Column, KubeObject } from "./types";

/** Response format: full objects, metadata only, or Table rows. */
export type ListFormat = "objects" | "metadata" | "table";

/** Describes the collection to watch. */
export interface WatchSpec {
  path: string;
  format: ListFormat;
  labelSelector?: string;
  fieldSelector?: string;
  /** List without watching. Used for one-off queries and resources that do not support watch. */
  listOnly?: boolean;
}

/** A snapshot of a collection. */
export interface Collection<T> {
  /** Objects in insertion order, with `managedFields` removed. */
  items: readonly T[];
  /** Table columns. Empty for other formats. */
  columns: readonly Column[];
  /** True until the initial list completes or fails. `items` may already contain the first pages. */
  loading: boolean;
  /** Set when `items` is missing or stale. 403 and 404 errors are not retried. */
  error?: ApiError;
}

/** The initial state of a collection. */
export const LOADING: Collection<never> = { items: [], columns: [], loading: true };

/** The number of watches that are reconnecting. */
export const disconnected = new Store(0);

/** List page size, small enough to parse within a frame or two. */
const PAGE_ITEMS = 500;
/**
 * Delays the watch until the list has been painted. It starts from the list's resource version, so no events are lost.
 */
const CONNECT_DELAY_MS = 150;
const MIN_RETRY_MS = 250;
const MAX_RETRY_MS = 8000;
/** Bounds for the batching interval, which grows with the collection size. */
const MIN_PUBLISH_MS = 30;
const MAX_PUBLISH_MS = 500;

/** Lists select a format with the `Accept` header; watches use the `as` query parameter. */
const FORMATS: Record<ListFormat, { accept: string; as?: string }> = {
  objects: { accept: "application/json" },
  table: { accept: "application/json;as=Table;g=meta.k8s.io;v=v1", as: "Table" },
  metadata: {
    accept: "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json",
    as: "PartialObjectMetadata",
  },
};

/** A list, a Table, or the object of a watch event. */
interface Payload {
  metadata: { resourceVersion?: string; continue?: string };
  items?: KubeObject[];
  rows?: { cells: unknown[]; object: KubeObject }[];
  columnDefinitions?: Column[];
}

/** Watches one collection from construction until `stop` is called. */
export class Watch {
  readonly store = new Store<Collection<KubeObject>>(LOADING);
  private objects = new Map<string, KubeObject>();
  private columns: readonly Column[] = [];
  private resourceVersion = "";
  private loading = true;
  private error?: ApiError;
  private isDisconnected = false;
  private timer?: ReturnType<typeof setTimeout>;
  private readonly abort = new AbortController();

  constructor(private readonly spec: WatchSpec) {
    void this.run();
  }

  stop(): void {
    this.abort.abort();
    clearTimeout(this.timer);
    this.setDisconnected(false);
  }

  private async run(): Promise<void> {
    let retryMs = MIN_RETRY_MS;
    while (!this.abort.signal.aborted) {
      try {
        if (!this.resourceVersion) await prioritize(this.list());
        if (this.spec.listOnly) return;
        await sleep(CONNECT_DELAY_MS);
        if (!this.abort.signal.aborted) await this.watch();
        retryMs = MIN_RETRY_MS;
      } catch (thrown) {
        if (this.abort.signal.aborted) return;
        const error = toApiError(thrown);
        const isFatal = [400, 401, 403, 404, 405, 406].includes(error.code);
        if (error.code === 410) this.resourceVersion = "";
        else this.settle(error);
        this.setDisconnected(!isFatal && error.code !== 410);
        if (isFatal) return;
        retryMs = Math.min(retryMs * 2, MAX_RETRY_MS);
      }
      await sleep(retryMs * (0.5 + Math.random() / 2));
    }
  }

  private async list(): Promise<void> {
    const { path, format, labelSelector, fieldSelector } = this.spec;
    const listed = new Map<string, KubeObject>();
    let page: Payload | undefined;
    let previous: KubeObject | undefined;
    do {
      const query: Query = { labelSelector, fieldSelector, limit: PAGE_ITEMS, continue: page?.metadata.continue };
      page = await json<Payload>(path, {
        query,
        headers: { Accept: FORMATS[format].accept },
        signal: this.abort.signal,
      });
      for (const object of this.decode(page, page.items ?? [])) {
        previous = shareStructure(object, previous);
        listed.set(key(object), previous);
      }
      // Only the initial list publishes partial results. A relist replaces the items once it is complete.
      if (this.loading && page.metadata.continue) {
        this.objects = listed;
        this.publishSoon();
      }
    } while (page.metadata.continue);
    this.objects = listed;
    this.resourceVersion = page.metadata.resourceVersion ?? "";
    this.settle(undefined);
  }

  private watch(): Promise<void> {
    const { path, format, labelSelector, fieldSelector } = this.spec;
    const from = { watch: true, allowWatchBookmarks: true, resourceVersion: this.resourceVersion };
    return streamLines(path, {
      query: { labelSelector, fieldSelector, ...from, as: FORMATS[format].as },
      signal: this.abort.signal,
      onOpen: () => {
        this.setDisconnected(false);
        if (this.error) this.settle(undefined);
      },
      onLine: (line) => this.apply(JSON.parse(line)),
    });
  }

  private apply({ type, object }: { type: string; object: Payload & KubeObject & Partial<ApiError> }): void {
    if (type === "ERROR") throw new ApiError(object.code ?? 500, object.message ?? "The watch failed.");
    this.resourceVersion = object.metadata.resourceVersion ?? this.resourceVersion;
    if (type === "BOOKMARK") return;
    for (const changed of this.decode(object, [object])) {
      if (type === "DELETED") this.objects.delete(key(changed));
      else this.objects.set(key(changed), shareStructure(changed, this.objects.get(key(changed))));
    }
    this.publishSoon();
  }

  private decode(payload: Payload, plain: KubeObject[]): KubeObject[] {
    if (this.columns.length === 0 && payload.columnDefinitions) this.columns = payload.columnDefinitions;
    const receivedMs = Date.now();
    const objects =
      payload.rows?.map(({ cells, object }) => ({ cells, receivedMs, metadata: object.metadata })) ?? plain;
    // managedFields is about half of an object's size. Avoid `delete`, which puts the object in slow dictionary mode.
    for (const { metadata } of objects) metadata.managedFields &&= undefined;
    return objects;
  }

  private settle(error: ApiError | undefined): void {
    this.loading = false;
    this.error = error;
    this.publish();
  }

  private publishSoon(): void {
    const delayMs = Math.min(MIN_PUBLISH_MS + this.objects.size / 10, MAX_PUBLISH_MS);
    this.timer ??= setTimeout(() => this.publish(), delayMs);
  }

  private publish(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    const { columns, loading, error } = this;
    this.store.set({ items: [...this.objects.values()], columns, loading, error });
  }

  private setDisconnected(now: boolean): void {
    if (now && this.abort.signal.aborted) return;
    if (now !== this.isDisconnected) disconnected.set(disconnected.get() + (now ? 1 : -1));
    this.isDisconnected = now;
  }
}

/** Lists a collection once. Errors are returned in the result instead of thrown. */
export function listOnce<T>(spec: WatchSpec): Promise<Collection<T>> {
  const watch = new Watch({ ...spec, listOnly: true });
  return new Promise((resolve) => {
    watch.store.subscribe(() => {
      if (watch.store.get().loading) return;
      watch.stop();
      resolve(watch.store.get() as Collection<T>);
    });
  });
}

function key({ metadata }: KubeObject): string {
  return `${metadata.namespace ?? ""}/${metadata.name}`;
}

function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
