/** Object builders for table-driven tests. Objects contain only the fields that a test sets. */
import type { Context, PodSpecOrigin } from "./finding";
import type { Event, Pod, PodSpec } from "./objects";

export const NOW = Date.parse("2030-01-01T12:00:00Z");

/** Returns the timestamp `seconds` before `NOW`. */
export function ago(seconds: number): string {
  return new Date(NOW - seconds * 1000).toISOString();
}

/** An object in the namespace `shop`, whose UID is its name. */
export function object<T>(name: string, fields: object = {}, metadata: object = {}): T {
  return { metadata: { name, namespace: "shop", uid: name, ...metadata }, ...fields } as T;
}

/** The spec of a pod with the container `app`. */
export function podSpec(container: object = {}, fields: object = {}): PodSpec {
  return { containers: [{ name: "app", image: "shop/web:v1", ...container }], ...fields };
}

/** The pod `web-1`. */
export function pod(spec: PodSpec, status: object): Pod {
  return object("web-1", { spec, status });
}

/** A warning event for the `app` container of the named object. */
export function warning(about: string, reason: string, message: string, fields: object = {}): Event {
  const involvedObject = { uid: about, fieldPath: "spec.containers{app}" };
  return object(reason, { involvedObject, reason, message, lastTimestamp: ago(1), ...fields });
}

/** The template of the Deployment `web`. */
export function origin(spec: PodSpec, kind = "Deployment"): PodSpecOrigin {
  return { object: { apiVersion: "apps/v1", kind, namespace: "shop", name: "web" }, path: "spec.template.spec", spec };
}

/** A diagnosis context at time `NOW`. */
export function context(events: Event[] = [], fields: Partial<Context> = {}): Context {
  const about: Context["events"] = ({ metadata }) =>
    events.filter(({ involvedObject }) => involvedObject.uid === metadata.uid);
  return { now: NOW, events: about, nodes: new Map(), ...fields };
}

/** Formats findings as `title | cause | field`, without the pod template path prefix. */
export function formatFindings(findings: { title: string; cause: string; field: string }[]): string {
  return findings
    .map(({ title, cause, field }) => `${title} | ${cause} | ${field.replace("spec.template.spec.", "")}`)
    .join("\n");
}
