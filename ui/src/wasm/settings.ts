/** The deploy form's values: their validation, and their parameters in the applications API. */
import type { Query } from "../api/client";

/** The label that marks the objects of the applications API. */
export const MANAGED_BY = ["app.kubernetes.io/managed-by", "coracle-run"] as const;
const MAX_NAME_CHARS = 63;

/** Raw form values. Empty fields use the `coracle run` defaults. */
export interface Settings {
  name: string;
  namespace: string;
  /** Separated by commas or spaces. */
  hosts: string;
  port: string;
  /** `NAME=VALUE`, one per line. */
  environment: string;
  /** One argument per line. */
  args: string;
  replicas: string;
  idleTime: string;
  issuer: string;
}

/** Derives an application name from a file name. */
export function nameFromFile(file: string): string {
  return label(file.split(/[.:@]/)[0] ?? "");
}

/** Returns an error message for each invalid field. */
export function validateSettings(settings: Settings): Partial<Record<keyof Settings, string>> {
  const { name, namespace, port, environment, replicas, idleTime } = settings;
  const unless = (isValid: unknown, message: string) => (isValid ? undefined : message);
  const badHost = getHosts(settings).find((host) => !/^(\*\.)?[a-z0-9]([a-z0-9.-]*[a-z0-9])?$/.test(host));
  const badVariable = nonEmptyLines(environment).find((line) => line.indexOf("=") < 1);
  return {
    name: unless(name && name === label(name), "Use lowercase letters, digits and hyphens."),
    namespace: unless(namespace && namespace === label(namespace), "Enter a valid namespace name."),
    hosts: unless(!badHost, `${badHost} is not a valid hostname.`),
    port: unless(!port || isCount(port), "Enter a port between 1 and 65535."),
    environment: unless(!badVariable, `Invalid variable “${badVariable}”: expected NAME=VALUE.`),
    replicas: idleTime
      ? unless(!replicas, "Leave empty when scale to zero is enabled.")
      : unless(!replicas || isCount(replicas), "Enter a number between 1 and 65535."),
    idleTime: unless(!idleTime || duration(idleTime), "Enter a duration such as 30s, 5m or 1h30m."),
  };
}

/** Converts validated settings to query parameters. */
export function toParameters(settings: Settings): Query {
  return {
    host: getHosts(settings),
    port: settings.port,
    env: nonEmptyLines(settings.environment).map((line) => line.replace(/^[^=]*/, (name) => name.trim())),
    arg: nonEmptyLines(settings.args),
    replicas: settings.replicas,
    scaleToZero: duration(settings.idleTime),
    issuer: settings.issuer,
  };
}

function getHosts({ hosts }: Settings): string[] {
  return hosts.split(/[\s,]+/).filter(Boolean);
}

function isCount(text: string): boolean {
  return /^\d+$/.test(text) && Number(text) > 0 && Number(text) < 65536;
}

function label(text: string): string {
  return text
    .replace(/[^a-zA-Z0-9]/gu, "-")
    .toLowerCase()
    .slice(0, MAX_NAME_CHARS)
    .replace(/^-+|-+$/g, "");
}

function nonEmptyLines(text: string): string[] {
  return text.split(/\r?\n/).filter((line) => line.trim());
}

/** Normalizes a duration, for example `90s` to `1m30s`. Returns an empty string if it is invalid. */
function duration(text: string): string {
  const [, hours = 0, minutes = 0, seconds = 0] =
    /^(?:(\d+)h)?(?:(\d+)m)?(?:(\d+)s)?$/.exec(text.replaceAll(" ", "")) ?? [];
  const total = Number(hours) * 3600 + Number(minutes) * 60 + Number(seconds);
  const parts = [Math.floor(total / 3600), Math.floor(total / 60) % 60, total % 60];
  return parts.map((part, index) => (part > 0 ? `${part}${"hms"[index]}` : "")).join("");
}
