/** Counts as text. */

/** A whole number with commas. `toLocaleString` would load the browser's locale data, which delays the first view. */
export function formatCount(count: number): string {
  return String(Math.round(count)).replace(/\B(?=(\d{3})+$)/g, ",");
}
