/** From values over time to the paths of an SVG that is `SIZE` wide and high, and is stretched to its place. */
import type { Values } from "./history";

export const SIZE = 1000;
/** A young history is shown in the shortest of these that holds it, in seconds. */
const SPANS = [120, 300, 900, 1800];

/** The times at the left and the right edge. */
export interface Span {
  from: number;
  to: number;
}

/** The span that ends with the last sample, and is at most `seconds` long. */
export function spanOf(times: readonly number[], seconds: number): Span {
  const to = times.at(-1) ?? 0;
  const known = to - (times[0] ?? 0);
  return { from: to - (SPANS.find((span) => span >= known) ?? seconds), to };
}

/** Where a time is, from 0 at the left to 1. */
export function shareOf(time: number, { from, to }: Span): number {
  return (time - from) / (to - from);
}

/** The index of the sample that is nearest to a place. */
export function nearest(times: readonly number[], span: Span, share: number): number {
  const distances = times.map((time) => Math.abs(shareOf(time, span) - share));
  return distances.indexOf(Math.min(...distances));
}

/** The line through the values, which breaks where one is missing, and the area below it. `top` is the highest value shown. */
export function pathsOf(
  times: readonly number[],
  values: Values,
  span: Span,
  top: number,
): { line: string; area: string } {
  const runs: [x: number, y: number][][] = [[]];
  times.forEach((time, index) => {
    const value = values[index] ?? null;
    if (value === null) runs.push([]);
    else runs.at(-1)?.push([Math.round(shareOf(time, span) * SIZE * 10) / 10, Math.round(SIZE - (value / top) * SIZE)]);
  });
  const drawn = runs.filter((run) => run.length > 0);
  return {
    // The step of no length makes a dot of a single value.
    line: drawn.map((run) => `M${run.join("L")}h0`).join(""),
    area: drawn.map((run) => `M${run[0]?.[0]},${SIZE}L${run.join("L")}V${SIZE}Z`).join(""),
  };
}

/** The highest of some values, or 0. */
export function peakOf(values: Values): number {
  return values.reduce<number>((peak, value) => Math.max(peak, value ?? 0), 0);
}
