/** Converts time series to SVG paths in a `SIZE` by `SIZE` view box that stretches to fit its container. */
import type { Values } from "./history";

export const SIZE = 1000;
/** Time spans in seconds. A short history uses the smallest span that fits. */
const SPANS = [120, 300, 900, 1800];

/** The time range of the x-axis. */
export interface Span {
  from: number;
  to: number;
}

/** The span that ends with the last sample, and is at most `seconds` long. */
export function timeSpan(times: readonly number[], seconds: number): Span {
  const to = times.at(-1) ?? 0;
  const known = to - (times[0] ?? 0);
  return { from: to - (SPANS.find((span) => span >= known) ?? seconds), to };
}

/** Returns a time's x position, from 0 (left) to 1 (right). */
export function timeToX(time: number, { from, to }: Span): number {
  return (time - from) / (to - from);
}

/** Returns the index of the sample closest to an x position. */
export function nearest(times: readonly number[], span: Span, ratio: number): number {
  const distances = times.map((time) => Math.abs(timeToX(time, span) - ratio));
  return distances.indexOf(Math.min(...distances));
}

/** Builds the line and area paths, with gaps for missing values. `top` is the y-axis maximum. */
export function buildPaths(
  times: readonly number[],
  values: Values,
  span: Span,
  top: number,
): { line: string; area: string } {
  const runs: [x: number, y: number][][] = [[]];
  times.forEach((time, index) => {
    const value = values[index] ?? null;
    if (value === null) runs.push([]);
    else runs.at(-1)?.push([Math.round(timeToX(time, span) * SIZE * 10) / 10, Math.round(SIZE - (value / top) * SIZE)]);
  });
  const drawn = runs.filter((run) => run.length > 0);
  return {
    // The zero-length segment renders an isolated value as a dot.
    line: drawn.map((run) => `M${run.join("L")}h0`).join(""),
    area: drawn.map((run) => `M${run[0]?.[0]},${SIZE}L${run.join("L")}V${SIZE}Z`).join(""),
  };
}

/** Returns the largest value, or 0 if there are none. */
export function maxValue(values: Values): number {
  return values.reduce<number>((peak, value) => Math.max(peak, value ?? 0), 0);
}
