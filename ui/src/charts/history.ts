/** The history of numbers as the server streams it (docs/console.md), and sums over its series. */

export type SeriesKind = "node" | "namespace" | "pod" | "route";

/** What a series is about. */
export interface SeriesName {
  kind: SeriesKind;
  name: string;
  namespace?: string;
  routeKind?: string;
  service?: string;
}

/** A value for each time of a history; `null` where there is none. */
export type Values = (number | null)[];

/** The numbers of one thing. A point is its time, then the values of `USAGE` or `TRAFFIC`. */
export interface Series extends SeriesName {
  points: [time: number, ...values: Values][];
}

/** The places in a point of a node, a namespace or a pod. */
export const USAGE = { cores: 1, bytes: 2 };
/** The places in a point of a route. */
export const TRAFFIC = { requests: 1, errors: 2, p50: 3, p95: 4, p99: 5 };

/** One line of the stream. */
export interface Line {
  kinds?: SeriesKind[];
  synced?: boolean;
  time?: number;
  series?: (SeriesName & { id: number })[];
  points?: [id: number, ...values: Values][];
}

/** What has arrived of the last `seconds`. */
export class History {
  /** Unix seconds, ascending. */
  readonly times: number[] = [];
  private readonly byName = new Map<string, Series>();
  private readonly byId = new Map<number, Series>();

  constructor(readonly seconds: number) {}

  /** Takes in a line. Series outlive the stream that introduced them; their ids do not. */
  add({ kinds, time, series = [], points = [] }: Line): void {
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
    this.forget(time - this.seconds);
  }

  /** The series of a kind that have points and pass `test`. */
  select(kind: SeriesKind, test: (series: Series) => boolean = () => true): Series[] {
    const selected = [];
    for (const series of this.byName.values()) {
      if (series.kind === kind && series.points.length > 0 && test(series)) selected.push(series);
    }
    return selected;
  }

  /** For each time, the sum of one place of some series. A series that is absent then counts as nothing. */
  sum(series: readonly Series[], place: number): Values {
    return this.fold(series, place, 0, (sum, value) => (sum ?? 0) + value);
  }

  /** For each time, the highest value. Percentiles cannot be added up, but none of the whole exceeds this. */
  max(series: readonly Series[], place: number): Values {
    return this.fold(series, place, null, (max, value) => Math.max(max ?? 0, value));
  }

  /** For each time, how many of the series have a point. */
  count(series: readonly Series[]): Values {
    return this.fold(series, 0, 0, (count) => (count ?? 0) + 1);
  }

  private fold(
    all: readonly Series[],
    place: number,
    none: 0 | null,
    step: (sum: number | null, value: number) => number,
  ): Values {
    const values: Values = this.times.map(() => none);
    for (const { points } of all) {
      let index = 0;
      for (const point of points) {
        while ((this.times[index] ?? Number.POSITIVE_INFINITY) < point[0]) index++;
        const value = point[place];
        if (typeof value === "number") values[index] = step(values[index] ?? null, value);
      }
    }
    return values;
  }

  private forget(before: number): void {
    if ((this.times[0] ?? before) >= before) return;
    this.times.splice(
      0,
      this.times.findIndex((time) => time >= before),
    );
    for (const { points } of this.byName.values()) {
      while ((points[0]?.[0] ?? before) < before) points.shift();
    }
  }

  /** A stream does not introduce a series twice, so those without points are dropped only between two. */
  private beginStream(): void {
    this.byId.clear();
    for (const [key, { points }] of this.byName) if (points.length === 0) this.byName.delete(key);
  }
}
