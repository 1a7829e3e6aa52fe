/**
 * What a diagnosis yields, and what it may look at. Everything in this folder but the view is a pure function of
 * objects: it reads their state first, and events only for details, because an event outlives the fault that it tells of.
 */
import type { KubeObject } from "../api/types";
import type { Certificate } from "./certificate";
import type { Claim, Event, Node, PodSpec, Service } from "./objects";

/** Names an object. */
export interface Reference {
  apiVersion: string;
  kind: string;
  namespace?: string;
  name: string;
}

/** One thing that is wrong. */
export interface Finding {
  /** An error keeps something from running or answering; a warning does not, or not yet. */
  severity: "error" | "warning";
  /** The kind of fault, in a few words. */
  title: string;
  /** Why, in a sentence. */
  cause: string;
  /** What to do about it, in a sentence. */
  advice: string;
  /** The object to change. */
  object: Reference;
  /** The field of `object` to change, such as `spec.template.spec.containers[0].image`. */
  field: string;
  /** The cluster's own words. */
  evidence?: string;
  /** The container whose log may tell more. */
  log?: { pod: string; container: string; previous: boolean };
}

/** The surroundings of an object. What is not loaded, or not the user's to see, is never taken for absent. */
export interface Context {
  /** Milliseconds since the epoch. */
  now: number;
  /** Warnings about an object, the newest first. */
  events(object: KubeObject): readonly Event[];
  /** Empty where they are unknown. */
  nodes: ReadonlyMap<string, Node>;
  /** By `namespace/name`, as the following. */
  claims?: ReadonlyMap<string, Claim>;
  services?: ReadonlyMap<string, Service>;
  /** The certificates of TLS Secrets; `null` for one that cannot be parsed. */
  certificates?: ReadonlyMap<string, Certificate | null>;
}

/** Where the spec of a pod is written down: a fault of the pod is mended there. */
export interface Origin {
  object: Reference;
  /** The path of the pod's spec in `object`. */
  path: string;
  spec: PodSpec;
}

/** A reference to an object of a known kind; the items of a list do not name theirs. */
export function referenceTo(apiVersion: string, kind: string, { metadata }: KubeObject): Reference {
  return { apiVersion, kind, namespace: metadata.namespace, name: metadata.name };
}

/** An error that is mended at `field` below the pod's spec. */
export function inSpec(
  origin: Origin,
  field: string,
  text: Pick<Finding, "title" | "cause" | "advice" | "evidence">,
): Finding {
  const { object, path } = origin;
  const isImmutable =
    object.kind === "Job" || (object.kind === "Pod" && !/image$|^tolerations|^schedulingGates/.test(field));
  const advice = isImmutable ? `${text.advice} To change this field, create the ${object.kind} anew.` : text.advice;
  return { severity: "error", object, field: field ? `${path}.${field}` : path, ...text, advice };
}

/** The path of a container below the pod's spec. Admission may have added containers, so it is found by its name. */
export function containerPath(spec: PodSpec, name: string): string {
  for (const list of ["containers", "initContainers"] as const) {
    const index = spec[list]?.findIndex((it) => it.name === name) ?? -1;
    if (index >= 0) return `${list}[${index}]`;
  }
  return "containers";
}

/** Makes a sentence of a fragment of the server's. */
export function sentence(fragment: string): string {
  const text = fragment.trim();
  return text && `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}
