/** Formats numbers with three significant digits and a unit. */
import { formatCount } from "../components/count";

/** Formatting and axis scaling for a unit. */
export interface Unit {
  format(value: number): string;
  /** The smallest axis maximum, so that noise does not look like load. */
  axisMin: number;
  /** Whether to round the axis to a power of two. */
  binary?: boolean;
}

const digits = (value: number) => (value >= 1000 ? formatCount(value) : String(Number(value.toPrecision(3))));
const small = (value: number) =>
  value > 0 && value < 0.01 ? "<0.01" : digits(value < 1 ? Number(value.toFixed(2)) : value);

export const COUNT: Unit = { format: formatCount, axisMin: 2 };
export const RATE: Unit = { format: (value) => `${small(value)}/s`, axisMin: 1 };
export const PERCENT: Unit = { format: (value) => `${small(value * 100)}%`, axisMin: 0.01 };
export const SECONDS: Unit = {
  format: (value) => (value < 1 ? `${small(value * 1000)} ms` : `${digits(value)} s`),
  axisMin: 0.001,
};
export const CORES: Unit = {
  format: (value) =>
    value < 1 ? `${small(value * 1000)}m` : `${digits(value)} ${digits(value) === "1" ? "core" : "cores"}`,
  axisMin: 0.01,
};
export const BYTES: Unit = {
  format(value) {
    const power = Math.min(5, Math.floor(Math.log2(Math.max(1, value)) / 10));
    return `${digits(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
  },
  axisMin: 1 << 20,
  binary: true,
};

/** Formats a value, or returns a dash if it is missing. */
export function formatValue(unit: Unit, value: number | null | undefined): string {
  return value === null || value === undefined ? "–" : unit.format(value);
}

/** Rounds `peak` up to an axis maximum whose midpoint is also a round number. */
export function axisMax(unit: Unit, peak: number): number {
  const least = Math.max(peak, unit.axisMin);
  if (unit.binary) return 2 ** Math.ceil(Math.log2(least));
  const decade = 10 ** Math.floor(Math.log10(least));
  return decade * ([1, 2, 4, 6, 8].find((step) => step * decade >= least) ?? 10);
}
