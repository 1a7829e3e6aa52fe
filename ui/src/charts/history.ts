/** Stores and aggregates the metrics history streamed by the server (docs/reference/console-api.md). */

export type SeriesKind = "node" | "namespace" | "pod" | "route";

/** The labels that identify a series. */
export interface SeriesLabels {
  kind: SeriesKind;
  name: string;
  namespace?: string;
  routeKind?: string;
  service?: string;
}

/** One value per timestamp, or `null` if the sample is missing. */
export type Values = (number | null)[];

/** The metrics of one object. Each point is a timestamp followed by the `USAGE` or `TRAFFIC` values. */
export interface Series extends SeriesLabels {
  points: [time: number, ...values: Values][];
}

/** Column indexes in a node, namespace or pod point. */
export const USAGE = { cores: 1, bytes: 2 };
/** Column indexes in a route point. */
export const TRAFFIC = { requests: 1, errors: 2, p50: 3, p95: 4, p99: 5 };

/** One line of the stream. */
export interface StreamMessage {
  kinds?: SeriesKind[];
  synced?: boolean;
  time?: number;
  series?: (SeriesLabels & { id: number })[];
  points?: [id: number, ...values: Values][];
}

/** A sliding window of the samples received for the last `seconds`. */
export class History {
  /** Unix seconds, ascending. */
  readonly times: number[] = [];
  private readonly byName = new Map<string, Series>();
  private readonly byId = new Map<number, Series>();

  constructor(readonly seconds: number) {}

  /** Adds a line from the stream. Series persist across streams, but their IDs are valid for only one stream. */
  add({ kinds, time, series = [], points = [] }: StreamMessage): void {
    if (kinds) this.beginStream();
    for (const { id, ...name } of series) {
      const key = [name.kind, name.namespace, name.name, name.routeKind, name.service].join("/");
      const known = this.byName.get(key) ?? { ...name, points: [] };
      this.byName.set(key, known);
      this.byId.set(id, known);
    }
    if (time === undefined || time <= (this.times.at(-1) ?? 0)) return;
    this.times.push(time);
    for (const [id, ...values] of points) this.byId.get(id)?.points.push([time, ...values]);
    this.dropBefore(time - this.seconds);
  }

  /** Returns the non-empty series of a kind that match `test`. */
  select(kind: SeriesKind, test: (series: Series) => boolean = () => true): Series[] {
    const selected = [];
    for (const series of this.byName.values()) {
      if (series.kind === kind && series.points.length > 0 && test(series)) selected.push(series);
    }
    return selected;
  }

  /** Sums a column across series at each timestamp. Missing samples count as 0. */
  sum(series: readonly Series[], column: number): Values {
    return this.fold(series, column, 0, (sum, value) => (sum ?? 0) + value);
  }

  /** Returns the maximum at each timestamp. Percentiles cannot be summed, but their maximum is an upper bound. */
  max(series: readonly Series[], column: number): Values {
    return this.fold(series, column, null, (max, value) => Math.max(max ?? 0, value));
  }

  /** Counts the series that have a sample at each timestamp. */
  count(series: readonly Series[]): Values {
    return this.fold(series, 0, 0, (count) => (count ?? 0) + 1);
  }

  private fold(
    all: readonly Series[],
    column: number,
    none: 0 | null,
    step: (sum: number | null, value: number) => number,
  ): Values {
    const values: Values = this.times.map(() => none);
    for (const { points } of all) {
      let index = 0;
      for (const point of points) {
        while ((this.times[index] ?? Number.POSITIVE_INFINITY) < point[0]) index++;
        const value = point[column];
        if (typeof value === "number") values[index] = step(values[index] ?? null, value);
      }
    }
    return values;
  }

  private dropBefore(before: number): void {
    if ((this.times[0] ?? before) >= before) return;
    this.times.splice(
      0,
      this.times.findIndex((time) => time >= before),
    );
    for (const { points } of this.byName.values()) {
      while ((points[0]?.[0] ?? before) < before) points.shift();
    }
  }

  /** A stream declares each series only once, so empty series can be dropped only between streams. */
  private beginStream(): void {
    this.byId.clear();
    for (const [key, { points }] of this.byName) if (points.length === 0) this.byName.delete(key);
  }
}
