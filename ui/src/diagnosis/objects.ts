/** API types used by diagnoses and application views. Fields that the server always sets are required. */
import type * as Core from "kubernetes-types/core/v1";
import type * as Networking from "kubernetes-types/networking/v1";
import type { KubeObject, Stored } from "../api/types";

export type { Container, ContainerStateTerminated as Termination, ContainerStatus } from "kubernetes-types/core/v1";
export type { IngressBackend } from "kubernetes-types/networking/v1";

type WithSpec<T extends { spec?: unknown }> = Stored<T> & { spec: NonNullable<T["spec"]> };

/** A map of labels, annotations or resource quantities. */
export type StringMap = Record<string, string>;
/** Adds pod-level resources, which `kubernetes-types` does not include yet. */
export type PodSpec = Core.PodSpec & { resources?: Core.ResourceRequirements };
export type Pod = WithSpec<Core.Pod>;
export type Service = WithSpec<Core.Service>;
export type Claim = WithSpec<Core.PersistentVolumeClaim>;
export type Ingress = WithSpec<Networking.Ingress>;
export type Node = Stored<Core.Node>;
export type Event = Stored<Core.Event>;
export type Secret = Stored<Core.Secret>;

/** An entry of `status.conditions`. */
export interface Condition {
  type: string;
  status: string;
  reason?: string;
  message?: string;
  observedGeneration?: number;
}

/** A workload's pod template. */
export interface PodTemplate {
  metadata?: { labels?: StringMap };
  spec: PodSpec;
}

/** A Deployment, StatefulSet, DaemonSet, Job or CronJob. */
export interface Workload extends KubeObject {
  spec: {
    replicas?: number;
    paused?: boolean;
    suspend?: boolean;
    schedule?: string;
    template?: PodTemplate;
    jobTemplate?: { spec: { template: PodTemplate } };
  };
  status?: {
    observedGeneration?: number;
    replicas?: number;
    updatedReplicas?: number;
    availableReplicas?: number;
    desiredNumberScheduled?: number;
    conditions?: Condition[];
  };
}

/** A Gateway API reference. The namespace defaults to that of the referring object. */
export interface GatewayReference {
  name: string;
  namespace?: string;
  kind?: string;
  sectionName?: string;
}

/** The fields of a Gateway API HTTPRoute that the console reads. */
export interface HttpRoute extends KubeObject {
  spec: {
    parentRefs?: GatewayReference[];
    hostnames?: string[];
    rules?: { matches?: { path?: { type?: string; value?: string } }[]; backendRefs?: GatewayReference[] }[];
  };
  status?: { parents?: { conditions?: Condition[] }[] };
}

/** The fields of a Gateway API Gateway that the console reads. */
export interface Gateway extends KubeObject {
  spec: {
    listeners: {
      name: string;
      hostname?: string;
      port: number;
      protocol: string;
      tls?: { certificateRefs?: GatewayReference[] };
    }[];
  };
  status?: { addresses?: { value: string }[] };
}

/** `namespace/name`, which is unique within a kind. */
export function keyOf(object: KubeObject): string {
  return `${object.metadata.namespace ?? ""}/${object.metadata.name}`;
}

/** Finds the condition with the given type and status. */
export function findCondition(
  conditions: Condition[] | undefined,
  type: string,
  status: string,
): Condition | undefined {
  return conditions?.find((it) => it.type === type && it.status === status);
}

/** When an event last happened, in milliseconds since the epoch. */
export function eventTimestamp(event: Event): number {
  return Date.parse(event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp ?? "") || 0;
}

/** Whether a Service's selector matches these labels. An empty selector matches nothing. */
export function matchesSelector(selector: StringMap | undefined, labels: StringMap | undefined): boolean {
  const requirements = Object.entries(selector ?? {});
  return requirements.length > 0 && requirements.every(([key, value]) => labels?.[key] === value);
}

/** Formats labels as comma-separated `key=value` pairs. */
export function formatLabels(labels: StringMap): string {
  return Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .join(", ");
}
