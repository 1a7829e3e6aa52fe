/**
 * Builds the same objects as `coracle run`. A browser test compares the two, so that the CLI and the console can update
 * each other's applications.
 */
import { apiVersion, DEPLOYMENTS, INGRESSES, type Resource, SERVICES } from "../api/resources";
import { IDLE_TIME_ANNOTATION } from "../applications/application";

/** The label that marks objects managed by `coracle run`. Its value is also the field manager name. */
export const MANAGED_BY = ["app.kubernetes.io/managed-by", "coracle-run"] as const;
const NAME_LABEL = "app.kubernetes.io/name";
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
    hosts: unless(!settings.hosts.trim() || !badHost, `${badHost} is not a valid hostname.`),
    port: unless(
      !port || (/^\d+$/.test(port) && Number(port) > 0 && Number(port) < 65536),
      "Enter a port between 1 and 65535.",
    ),
    environment: unless(!badVariable, `Invalid variable “${badVariable}”: expected NAME=VALUE.`),
    replicas: idleTime
      ? unless(!replicas, "Leave empty when scale to zero is enabled.")
      : unless(/^\d{0,9}$/.test(replicas), "Must be a non-negative integer."),
    idleTime: unless(!idleTime || duration(idleTime), "Enter a duration such as 30s, 5m or 1h30m."),
  };
}

/** Returns the application's hostnames. Defaults to `NAME.localhost`. */
export function getHosts({ name, hosts }: Settings): string[] {
  const given = hosts.split(/[\s,]+/).filter(Boolean);
  return given.length > 0 ? given : [`${name}.localhost`];
}

/** Builds the Deployment, Service and Ingress from validated settings. */
export function buildObjects(settings: Settings, image: string): { resource: Resource; object: object }[] {
  const { name, namespace, replicas, idleTime, issuer } = settings;
  const labels = { [NAME_LABEL]: name };
  const entry = (resource: Resource, spec: object, annotations?: object) => {
    const metadata = { name, namespace, labels: { ...labels, [MANAGED_BY[0]]: MANAGED_BY[1] }, annotations };
    return { resource, object: { apiVersion: apiVersion(resource), kind: resource.kind, metadata, spec } };
  };
  const env = nonEmptyLines(settings.environment).map((line) => {
    const split = line.indexOf("=");
    return { name: line.slice(0, split).trim(), value: line.slice(split + 1) };
  });
  const args = nonEmptyLines(settings.args);
  const container = {
    name,
    image,
    ports: [{ name: "http", containerPort: Number(settings.port || 8080) }],
    readinessProbe: { tcpSocket: { port: "http" } },
    env: env.length > 0 ? env : undefined,
    args: args.length > 0 ? args : undefined,
  };
  const template = { metadata: { labels }, spec: { containers: [container], enableServiceLinks: false } };
  const hosts = getHosts(settings);
  const paths = [{ path: "/", pathType: "Prefix", backend: { service: { name, port: { name: "http" } } } }];
  const rules = hosts.map((host) => ({ host, http: { paths } }));
  const tls = issuer ? [{ hosts, secretName: `${name}-tls` }] : undefined;
  return [
    entry(
      DEPLOYMENTS,
      { selector: { matchLabels: labels }, template, replicas: replicas ? Number(replicas) : undefined },
      idleTime ? { [IDLE_TIME_ANNOTATION]: duration(idleTime) } : undefined,
    ),
    entry(SERVICES, { selector: labels, ports: [{ name: "http", port: 80, targetPort: "http" }] }),
    entry(
      INGRESSES,
      { ingressClassName: "coracle", rules, tls },
      issuer ? { "gateway.coracle.dev/issuer": issuer } : undefined,
    ),
  ];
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
