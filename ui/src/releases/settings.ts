/** Converts an App's spec to form text, and edits to PATCH parameters. The server validates the values. */
import type { ApiError } from "../api/client";
import type { AppSpec, Schedule } from "./types";

const MAX_NAME_CHARS = 63;

/** How a field of the App's spec is edited. */
export interface Setting {
  label: string;
  placeholder?: string;
  /** The name of the query parameter, if it differs from that of the field. */
  parameter?: string;
  /** How a change combines with the current items, as in the server's `Shape`. Unset for a single value. */
  shape?: "List" | "Map" | "Schedules" | "Arguments";
  /** Whether each item is on its own line. Other items are separated by commas or spaces. */
  multiline?: boolean;
  /** The labels of the possible values. The empty value is the default. */
  choices?: Record<string, string>;
}

const TABLE = {
  type: { label: "Type", choices: { "": "Automatic", Service: "Service (HTTP)", Worker: "Worker", Job: "Job" } },
  eachNode: { label: "Each node with labels", placeholder: "KEY=VALUE, instead of replicas", shape: "Map" },
  hosts: { label: "Hosts", placeholder: "Automatic for a service", parameter: "host", shape: "List" },
  env: { label: "Environment", placeholder: "NAME=VALUE, one per line", shape: "Map", multiline: true },
  port: { label: "Port", placeholder: "8080" },
  issuer: {
    label: "Certificate issuer",
    choices: { "": "None (self-signed)", Cluster: "Cluster (.localhost, .test)", ACME: "ACME" },
  },
  allowedAddresses: {
    label: "Allowed addresses",
    placeholder: "All; e.g. 192.0.2.0/24",
    parameter: "allowedAddress",
    shape: "List",
  },
  passwordSecret: { label: "Password file", placeholder: "None; name of a Secret" },
  replicas: { label: "Replicas" },
  maxReplicas: { label: "Maximum replicas", placeholder: "10 when autoscaling" },
  scaleToZero: { label: "Scale to zero after", placeholder: "e.g. 5m" },
  targetCpu: { label: "Target CPU per pod", placeholder: "e.g. 250m" },
  cpu: { label: "CPU limit", placeholder: "e.g. 500m" },
  memory: { label: "Memory limit", placeholder: "e.g. 128Mi" },
  healthPath: { label: "Health check path", placeholder: "e.g. /healthz" },
  healthTimeout: { label: "Health check timeout", placeholder: "15s, or 1m with migrations" },
  unhealthyTimeout: { label: "Unhealthy timeout", placeholder: "1m" },
  drainTimeout: { label: "Drain timeout", placeholder: "30s" },
  secrets: { label: "Variables from Secrets", placeholder: "Secret names", parameter: "secret", shape: "List" },
  configMaps: {
    label: "Variables from ConfigMaps",
    placeholder: "ConfigMap names",
    parameter: "configMap",
    shape: "List",
  },
  volume: { label: "Volume size", placeholder: "e.g. 1Gi" },
  volumeClaim: { label: "Volume claim", placeholder: "An existing claim" },
  hostPath: { label: "Host path", placeholder: "A directory on the node" },
  sharedVolume: { label: "Shared volume", choices: { "": "Off", true: "Releases may overlap" } },
  sqlite: { label: "SQLite database", placeholder: "e.g. default" },
  migrations: { label: "Migrations directory", placeholder: "e.g. /migrations" },
  keyValueStore: { label: "Key-value store", choices: { "": "Default (cluster)", Cluster: "Cluster", Node: "Node" } },
  runtimeConfig: { label: "Runtime configuration", placeholder: "Secret name" },
  requestsPerInstance: { label: "Requests per instance", placeholder: "Automatic; 1 turns reuse off" },
  spa: { label: "Single-page fallback", choices: { "": "Off", true: "Serve /index.html" } },
  devices: { label: "Devices", placeholder: "e.g. serial", parameter: "device", shape: "List" },
  serviceAccount: { label: "Service account", placeholder: "None" },
  args: { label: "Arguments", placeholder: "One per line", parameter: "arg", shape: "Arguments", multiline: true },
  releaseCommand: {
    label: "Release command",
    placeholder: "One argument per line; runs before a release takes traffic",
    shape: "Arguments",
    multiline: true,
  },
  runOverrides: {
    label: "Input from the run role",
    choices: { "": "Only standard input", true: "Also arguments and variables" },
  },
  sandbox: { label: "Sandbox", choices: { "": "Off", true: "Runs untrusted code" } },
  timeLimit: { label: "Time limit of a run", placeholder: "e.g. 30s" },
  noNetwork: { label: "Network of a job", choices: { "": "Default", true: "None" } },
  allowedHosts: {
    label: "Allowed hosts",
    placeholder: "The only hosts that a job may reach",
    parameter: "allowedHost",
    shape: "List",
  },
  schedules: {
    label: "Schedules",
    placeholder: "One per line, e.g. 0 3 * * * for a job, or 0 3 * * * /cleanup [public] for a service",
    parameter: "schedule",
    shape: "Schedules",
    multiline: true,
  },
  podAnnotations: {
    label: "Pod annotations",
    placeholder: "KEY=VALUE, one per line",
    parameter: "podAnnotation",
    shape: "Map",
    multiline: true,
  },
} satisfies Record<string, Setting>;

/** The name of a field in the App's spec. */
export type Field = keyof typeof TABLE;

/** The settings, by the names of their fields. */
export const SETTINGS: Record<Field, Setting> = TABLE;
/** The fields in display order. */
export const FIELDS = Object.keys(SETTINGS) as Field[];

/** The text of the edited fields. `before` is what the user saw, so that changes by other users are not undone. */
export type Edits = Record<"before" | "after", Partial<Record<Field, string>>>;
export const NO_EDITS: Edits = { before: {}, after: {} };

/** Returns the text of a field. An item that does not fit on a line is shown as a JSON string. */
export function fieldText(spec: AppSpec, field: Field): string {
  const value = spec[field];
  if (typeof value !== "object") return value === false ? "" : String(value ?? "");
  const items = Array.isArray(value)
    ? value.map((item) => (typeof item === "string" ? item : scheduleText(item)))
    : Object.entries(value).map(([name, text]) => `${name}=${text}`);
  const quoted = items.map((item) => (/^"|^\s*$|[\r\n]/.test(item) ? JSON.stringify(item) : item));
  return quoted.join(SETTINGS[field].multiline ? "\n" : ", ");
}

/** Returns `CRON`, `CRON PATH` or `CRON PATH public`. */
export function scheduleText(schedule: Schedule): string {
  return [schedule.cron, schedule.path, schedule.public && "public"].filter(Boolean).join(" ");
}

/** Returns the server's explanation if it rejected this field. Admission reports paths such as `spec.hosts[0]`. */
export function fieldError(error: ApiError | undefined, field: Field | "name" | "namespace"): string | undefined {
  return error?.causes.find((cause) => /^(?:spec\.|metadata\.)?(\w+)/.exec(cause.field ?? "")?.[1] === field)?.message;
}

/** Returns the parameters of a PATCH that applies only the edits. Empty if nothing changed. */
export function toParameters(edits: Edits): Record<string, string[]> {
  const parameters: Record<string, string[]> = {};
  const unset: string[] = [];
  for (const field of Object.keys(edits.after) as Field[]) {
    const { parameter = field, shape } = SETTINGS[field];
    const before = parse(field, edits.before[field]);
    const after = parse(field, edits.after[field]);
    if (JSON.stringify(before) === JSON.stringify(after)) continue;
    const added = after.filter((item) => !before.includes(item));
    const retained = before.filter((item) => after.includes(item));
    // The order of these lists matters, and the server appends to them.
    const isReordered = shape === "List" && [...retained, ...added].join() !== after.join();
    if (shape && shape !== "Arguments" && !isReordered) {
      const key = (item: string) => (shape === "Map" ? item.split("=")[0] : item);
      const removed = before.map(key).filter((name) => !after.map(key).includes(name));
      unset.push(...removed.map((name) => `${parameter}:${name}`));
      parameters[parameter] = added;
    } else {
      if (isReordered || after.length === 0) unset.push(parameter);
      parameters[parameter] = after;
    }
  }
  return Object.fromEntries(Object.entries({ unset, ...parameters }).filter(([, items]) => items.length > 0));
}

/** Derives an application name from a file name. */
export function nameFromFile(file: string): string {
  return (file.split(/[.:@]/)[0] ?? "")
    .replace(/[^a-zA-Z0-9]/gu, "-")
    .toLowerCase()
    .slice(0, MAX_NAME_CHARS)
    .replace(/^-+|-+$/g, "");
}

function parse(field: Field, text = ""): string[] {
  const { shape, multiline } = SETTINGS[field];
  if (shape && !multiline) return text.split(/[\s,]+/).filter(Boolean);
  const lines = text.split(/\r?\n/).filter((line) => line.trim());
  if (shape === "Map") return lines.map((line) => unquote(line).replace(/^[^=]*/, (name) => name.trim()));
  return lines.map((line) => (shape === "Arguments" ? unquote(line) : line.trim()));
}

function unquote(line: string): string {
  try {
    return line.startsWith('"') ? JSON.parse(line) : line;
  } catch {
    return line;
  }
}
