/** Integer formatting. */

/** Formats an integer with thousands separators. Avoids `toLocaleString`, whose locale data delays the first render. */
export function formatCount(count: number): string {
  return String(Math.round(count)).replace(/\B(?=(\d{3})+$)/g, ",");
}
