/**
 * Diagnosis inputs and results. Diagnoses are pure functions of API objects. They rely on object status and use events
 * only for details, because events remain after a problem is resolved.
 */
import type { KubeObject } from "../api/types";
import type { Certificate } from "./certificate";
import type { Claim, Event, Node, PodSpec, Service } from "./objects";

/** Identifies an object. */
export interface Reference {
  apiVersion: string;
  kind: string;
  namespace?: string;
  name: string;
}

/** A diagnosed problem. */
export interface Finding {
  /** Errors prevent an application from running or serving requests. Warnings do not, but may become errors. */
  severity: "error" | "warning";
  /** A short name for the type of problem. */
  title: string;
  /** One sentence that explains the cause. */
  cause: string;
  /** One sentence that suggests a fix. */
  advice: string;
  /** The object to change. */
  object: Reference;
  /** The field of `object` to change, such as `spec.template.spec.containers[0].image`. */
  field: string;
  /** The original status or event message. */
  evidence?: string;
  /** The container whose logs may have more details. */
  log?: { pod: string; container: string; previous: boolean };
}

/**
 * Cluster state available to a diagnosis. Data that is not loaded or not accessible is treated as unknown, not missing.
 */
export interface Context {
  /** Milliseconds since the epoch. */
  now: number;
  /** Returns an object's warning events, newest first. */
  events(object: KubeObject): readonly Event[];
  /** Nodes by name. Empty if unknown. */
  nodes: ReadonlyMap<string, Node>;
  /** Keyed by `namespace/name`, as are `services` and `certificates`. */
  claims?: ReadonlyMap<string, Claim>;
  services?: ReadonlyMap<string, Service>;
  /** The certificates of TLS Secrets; `null` for one that cannot be parsed. */
  certificates?: ReadonlyMap<string, Certificate | null>;
}

/** Where a pod spec is defined, and therefore where the user should fix it. */
export interface PodSpecOrigin {
  object: Reference;
  /** The path of the pod's spec in `object`. */
  path: string;
  spec: PodSpec;
}

/** Builds an object reference. The kind is passed explicitly because list items omit it. */
export function referenceTo(apiVersion: string, kind: string, { metadata }: KubeObject): Reference {
  return { apiVersion, kind, namespace: metadata.namespace, name: metadata.name };
}

/** Builds an error finding for `field`, which is relative to the pod spec. */
export function podSpecFinding(
  origin: PodSpecOrigin,
  field: string,
  text: Pick<Finding, "title" | "cause" | "advice" | "evidence">,
): Finding {
  const { object, path } = origin;
  const isImmutable =
    object.kind === "Job" || (object.kind === "Pod" && !/image$|^tolerations|^schedulingGates/.test(field));
  const advice = isImmutable
    ? `${text.advice} This field is immutable, so recreate the ${object.kind} to change it.`
    : text.advice;
  return { severity: "error", object, field: field ? `${path}.${field}` : path, ...text, advice };
}

/** Returns a container's path in the pod spec. Matches by name because admission may inject containers. */
export function containerPath(spec: PodSpec, name: string): string {
  for (const list of ["containers", "initContainers"] as const) {
    const index = spec[list]?.findIndex((it) => it.name === name) ?? -1;
    if (index >= 0) return `${list}[${index}]`;
  }
  return "containers";
}

/** Capitalizes a server message and adds final punctuation. */
export function toSentence(fragment: string): string {
  const text = fragment.trim();
  return text && `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}
