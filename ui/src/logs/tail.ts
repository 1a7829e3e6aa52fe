/** Streams logs from a changing set of containers into one bounded buffer. */
import { type ApiError, toApiError } from "../api/client";
import { apiPath, PODS } from "../api/resources";
import { streamLines } from "../api/socket";
import { Store } from "../store";
import { type LogLine, type LogSource, merge, parseLine } from "./lines";

/** Buffer limits in lines and characters. The oldest lines are dropped first. */
export const MAX_LINES = 20_000;
const MAX_CHARS = 16 << 20;
/** The number of existing lines requested from each container. */
const TAIL_LINES = 2000;
const PUBLISH_MS = 100;
const RETRY_MS = 2000;

/** The buffered lines, and an error if any stream is currently failing. */
export interface TailState {
  lines: readonly LogLine[];
  error?: ApiError;
}

/** Manages the log streams for one view. Lines from deleted containers are retained. */
export class Tail {
  readonly store = new Store<TailState>({ lines: [] });
  private readonly streams = new Map<string, { source: LogSource; abort: AbortController; error?: ApiError }>();
  /**
   * The latest timestamp per container, for deduplication. Logs are requested by name, so streams for two runs can
   * overlap.
   */
  private readonly lastTimes = new Map<string, string>();
  private added: LogLine[] = [];
  private nextId = 0;
  private timer?: ReturnType<typeof setTimeout>;

  /** Opens and closes streams to match `sources`. */
  follow(sources: LogSource[]): void {
    for (const [key, { abort }] of this.streams) {
      if (sources.some((source) => source.key === key)) continue;
      abort.abort();
      this.streams.delete(key);
      this.publishSoon();
    }
    for (const name of this.lastTimes.keys()) {
      if (!sources.some((source) => containerName(source) === name)) this.lastTimes.delete(name);
    }
    for (const source of sources) {
      const stream = this.streams.get(source.key);
      if (stream) stream.source = source;
      else void this.run(source);
    }
  }

  private async run(source: LogSource): Promise<void> {
    const stream = { source, abort: new AbortController(), error: undefined as ApiError | undefined };
    this.streams.set(source.key, stream);
    const { signal } = stream.abort;
    const { namespace, pod, container, previous } = source;
    const name = containerName(source);
    let last = this.lastTimes.get(name) ?? "";
    do {
      // `sinceTime` has one-second resolution, so a resumed stream repeats some lines.
      const seen = last;
      const from = seen ? { sinceTime: `${seen.slice(0, 19)}Z` } : { tailLines: TAIL_LINES };
      const onLine = (raw: string) => {
        const { time = last, text } = parseLine(raw);
        if (seen && time <= seen) return;
        last = time;
        this.lastTimes.set(name, time);
        if (this.added.push({ id: this.nextId++, time, text, source }) >= MAX_LINES) this.publish();
        this.publishSoon();
      };
      const onOpen = () => {
        stream.error = undefined;
        this.publishSoon();
      };
      try {
        const query = { container, previous, follow: !previous, timestamps: true, ...from };
        await streamLines(`${apiPath(PODS, namespace, pod)}/log`, { query, signal, onOpen, onLine });
      } catch (error) {
        stream.error = toApiError(error);
        this.publishSoon();
        if (stream.error.code === 403) return;
      }
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    } while (stream.source.running && !signal.aborted);
  }

  private publishSoon(): void {
    this.timer ??= setTimeout(() => this.publish(), PUBLISH_MS);
  }

  private publish(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    const lines = merge(this.store.get().lines, this.added, MAX_LINES);
    this.added = [];
    let chars = 0;
    const excess = lines.findLastIndex(({ text }) => {
      chars += text.length;
      return chars > MAX_CHARS;
    });
    this.store.set({
      lines: lines.slice(excess + 1),
      error: [...this.streams.values()].find(({ error }) => error)?.error,
    });
  }
}

function containerName({ namespace, pod, container }: LogSource): string {
  return `${namespace}/${pod}/${container}`;
}
