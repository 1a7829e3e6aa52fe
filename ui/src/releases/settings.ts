/** Converts an application's options to form text, and edits to PATCH parameters. The server validates the values. */
import type { Options } from "./api";

const MAX_NAME_CHARS = 63;
/** Options whose items are separated by commas or spaces. */
const WORD_LISTS = ["host", "secret", "configMap"];
/** Options with one item per line. */
export const LINE_LISTS = ["env", "arg", "schedule"];

/** The label and placeholder of each option. */
export const FIELDS = {
  host: ["Host", "Automatic"],
  env: ["Environment", "NAME=VALUE, one per line"],
  port: ["Port", "8080"],
  replicas: ["Replicas", ""],
  scaleToZero: ["Scale to zero after", "e.g. 5m"],
  issuer: ["Certificate issuer", ""],
  cpu: ["CPU limit", "e.g. 500m"],
  memory: ["Memory limit", "e.g. 128Mi"],
  requestsPerInstance: ["Requests per instance", "Automatic; 1 turns reuse off"],
  healthPath: ["Health check path", "e.g. /healthz"],
  healthTimeout: ["Health check timeout", "15s, or 60s with migrations"],
  secret: ["Variables from Secrets", "Secret names"],
  configMap: ["Variables from ConfigMaps", "ConfigMap names"],
  volume: ["Volume size", "e.g. 1Gi"],
  sqlite: ["SQLite database", "e.g. default"],
  migrations: ["Migrations directory", "e.g. /migrations"],
  keyValueStore: ["Key-value store", "cluster (default) or node"],
  spa: ["Single-page fallback", ""],
  arg: ["Arguments", "One per line"],
  schedule: ["Scheduled requests", "e.g. 0 3 * * * /cleanup, one per line"],
} as const;

/** The name of an option's query parameter. */
export type Option = keyof typeof FIELDS;

/** The text of the edited fields. `before` is what the user saw, so that changes by other users are not undone. */
export type Edits = Record<"before" | "after", Partial<Record<Option, string>>>;
export const NO_EDITS: Edits = { before: {}, after: {} };

/** Returns the text of a field. An item that does not fit on a line is shown as a JSON string. */
export function fieldText(options: Options, option: Option): string {
  const value = options[option];
  if (!Array.isArray(value)) return value === false ? "" : String(value ?? "");
  const items = value.map((item) => (/^"|^\s*$|[\r\n]/.test(item) ? JSON.stringify(item) : item));
  return items.join(LINE_LISTS.includes(option) ? "\n" : ", ");
}

/** Returns the parameters of a PATCH that applies only the edits. Empty if nothing changed. */
export function toParameters(edits: Edits): Record<string, string[]> {
  const parameters: Record<string, string[]> = {};
  const unset: string[] = [];
  for (const option of Object.keys(edits.after) as Option[]) {
    const before = parse(option, edits.before[option]);
    const after = parse(option, edits.after[option]);
    if (JSON.stringify(before) === JSON.stringify(after)) continue;
    const added = after.filter((item) => !before.includes(item));
    const retained = before.filter((item) => after.includes(item));
    const isWordList = WORD_LISTS.includes(option);
    // The order of these lists matters, and the server appends to them.
    const isReordered = isWordList && [...retained, ...added].join() !== after.join();
    if (option === "env" || option === "schedule" || (isWordList && !isReordered)) {
      const key = (item: string) => (option === "env" ? item.split("=")[0] : item);
      const removed = before.map(key).filter((name) => !after.map(key).includes(name));
      unset.push(...removed.map((name) => `${option}:${name}`));
      parameters[option] = added;
    } else {
      if (isReordered || after.length === 0) unset.push(option);
      parameters[option] = after;
    }
  }
  return Object.fromEntries(Object.entries({ unset, ...parameters }).filter(([, items]) => items.length > 0));
}

/** Derives an application name from a file name. */
export function nameFromFile(file: string): string {
  return label(file.split(/[.:@]/)[0] ?? "");
}

/** Returns an error message unless `name` is a valid application or namespace name. */
export function validateName(name: string): string | undefined {
  return name && name === label(name) ? undefined : "Use lowercase letters, digits and hyphens.";
}

function parse(option: Option, text = ""): string[] {
  if (WORD_LISTS.includes(option)) return text.split(/[\s,]+/).filter(Boolean);
  const lines = text.split(/\r?\n/).filter((line) => line.trim());
  if (option === "env") return lines.map((line) => unquote(line).replace(/^[^=]*/, (name) => name.trim()));
  return lines.map((line) => (option === "arg" ? unquote(line) : line.trim()));
}

function unquote(line: string): string {
  try {
    return line.startsWith('"') ? JSON.parse(line) : line;
  } catch {
    return line;
  }
}

function label(text: string): string {
  return text
    .replace(/[^a-zA-Z0-9]/gu, "-")
    .toLowerCase()
    .slice(0, MAX_NAME_CHARS)
    .replace(/^-+|-+$/g, "");
}
