/** Column selection, sorting and filtering for server-side Tables. */
import type { Resource } from "../api/resources";
import type { Column, Row } from "../api/types";
import type { Tone } from "../components";

/** A column and its value accessor. */
export interface DisplayColumn {
  name: string;
  description?: string;
  role: "name" | "time" | "state" | "text";
  /** Returns the cell text, or an RFC 3339 timestamp for a `time` column. `<none>` becomes an empty string. */
  text: (row: Row) => string;
}

/** The sort column and direction. */
export interface Order {
  column: string;
  descending: boolean;
}

const TIME_COLUMNS = ["Age", "Last Seen", "First Seen", "Last Schedule"];
const STATE_COLUMNS = ["Status", "Phase", "State", "Ready"];
const UNIT_SECONDS: Record<string, number> = { s: 1, m: 60, h: 3600, d: 86400, y: 365 * 86400 };

/** Returns the default `kubectl get` columns, or all columns if `wide` is set. */
export function displayColumns(
  columns: readonly Column[],
  options: { wide: boolean; namespace: boolean },
): DisplayColumn[] {
  const isEvents = columns.some(({ name }) => name === "Last Seen");
  const visible = columns.flatMap(({ name, type, description, priority }, index): DisplayColumn[] => {
    if (priority > 0 && !options.wide) return [];
    const cell = (row: Row) => cellText(row.cells[index]);
    if (name === "Age" || name === "Created At") {
      return [{ name: "Age", role: "time", text: (row) => row.metadata.creationTimestamp ?? "" }];
    }
    if (type === "date" || TIME_COLUMNS.includes(name)) {
      return [{ name, description, role: "time", text: (row) => ageToTimestamp(cell(row), row.receivedMs) }];
    }
    // Events show their name only in wide output, so use the reason as the link.
    if (name === (isEvents ? "Reason" : "Name")) return [{ name, role: "name", text: cell }];
    const isState = STATE_COLUMNS.includes(name) || (isEvents && name === "Type");
    return [{ name, description, role: isState ? "state" : "text", text: cell }];
  });
  if (visible.length > 0 && !visible.some(({ role }) => role === "name")) {
    visible.unshift({ name: "Name", role: "name", text: (row) => row.metadata.name });
  }
  if (visible.length > 0 && options.namespace) {
    visible.splice(1, 0, { name: "Namespace", role: "text", text: (row) => row.metadata.namespace ?? "" });
  }
  return visible;
}

/** Returns the rows that match every word in `filter`. A `key=value` word also matches labels. */
export function filterRows(rows: readonly Row[], filter: string): readonly Row[] {
  const words = filter.split(/[\s,]+/).filter(Boolean);
  if (words.length === 0) return rows;
  const tests = words.map((word) => {
    const [key = "", value] = word.split("=");
    const lower = word.toLowerCase();
    return (row: Row) =>
      (value !== undefined && row.metadata.labels?.[key] === value) || searchText(row).includes(lower);
  });
  return rows.filter((row) => tests.every((test) => test(row)));
}

/** Returns a function that sorts rows by `column`. Sort keys are cached because few rows change between calls. */
export function sorter(column: DisplayColumn, descending: boolean): (rows: readonly Row[]) => Row[] {
  const keys = new WeakMap<Row, string>();
  // Ascending age means descending timestamp.
  const sign = descending === (column.role === "time") ? 1 : -1;
  const keyOf = (row: Row) => {
    let key = keys.get(row);
    if (key === undefined) {
      // Prefix each number with its length so that 9 sorts before 10.
      const text = `${column.text(row)} ${row.metadata.name} ${row.metadata.namespace}`;
      key = text.replace(/\d+/g, (digits) => String.fromCharCode(48 + digits.length) + digits);
      keys.set(row, key);
    }
    return key;
  };
  return (rows) =>
    rows
      .map((row) => ({ row, key: keyOf(row) }))
      .sort((a, b) => (a.key < b.key ? -sign : sign))
      .map(({ row }) => row);
}

/** Maps a status string from the server to a tone. */
export function stateTone(state: string): Tone {
  const [, ready, desired] = /^(\d+)\/(\d+)$/.exec(state) ?? [];
  if (desired) return desired === "0" ? "neutral" : Number(ready) >= Number(desired) ? "ok" : "warn";
  if (/Err|BackOff|Fail|OOM|Invalid|NotReady|Lost|Evicted|Exceeded|ExitCode|Signal/.test(state)) return "error";
  if (/Pending|Creating|Init|Terminating|Unknown|Disabled|Gated|Warning|^False$/.test(state)) return "warn";
  return /^(Running|Ready|Active|Bound|Available|True)$/.test(state) ? "ok" : "neutral";
}

/** Returns a row's most relevant status, if its kind has one. */
export function rowStatus(columns: readonly Column[], row: Row): string | undefined {
  const index = STATE_COLUMNS.map((name) => columns.findIndex((column) => column.name === name)).find((at) => at >= 0);
  if (index === undefined) return undefined;
  const state = cellText(row.cells[index]);
  // A ReplicaSet's "Ready" column is a count, not a status.
  return /^\d*$/.test(state) ? undefined : state;
}

/** Returns a resource's display name, such as `NetworkPolicies` for kind `NetworkPolicy`. */
export function pluralTitle({ kind, plural }: Resource): string {
  return [...plural].map((letter, index) => (kind[index]?.toLowerCase() === letter ? kind[index] : letter)).join("");
}

function cellText(cell: unknown): string {
  if (cell === null || cell === undefined || cell === "<none>" || cell === "<unset>") return "";
  return typeof cell === "object" ? JSON.stringify(cell) : String(cell);
}

/** Converts an age such as `5m3s`, relative to `receivedMs`, to a timestamp. */
export function ageToTimestamp(age: string, receivedMs: number): string {
  if (!/^(\d+[smhdy])+/.test(age)) return Number.isNaN(Date.parse(age)) ? "" : age;
  let seconds = 0;
  for (const [, count, unit = "s"] of age.replace(/ .*/, "").matchAll(/(\d+)(\D)/g)) {
    seconds += Number(count) * (UNIT_SECONDS[unit] ?? 0);
  }
  return new Date(receivedMs - seconds * 1000).toJSON() ?? "";
}

const searchTexts = new WeakMap<Row, string>();

function searchText(row: Row): string {
  const text =
    searchTexts.get(row) ?? `${row.metadata.namespace ?? ""} ${row.cells.map(cellText).join(" ")}`.toLowerCase();
  searchTexts.set(row, text);
  return text;
}
