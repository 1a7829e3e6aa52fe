/** The application model: an App or a top-level workload, with its pods, Services and routes. */

import type { Tone } from "../components";
import { type Finding, type PodSpecOrigin, type Reference, referenceTo } from "../diagnosis/finding";
import { findCondition, type Pod, type PodTemplate, type Service, type Workload } from "../diagnosis/objects";
import { isPodFinished, isPodReady } from "../diagnosis/workloads";
import type { AppObject } from "../releases/types";

/** The annotation that enables scale to zero. */
export const IDLE_TIME_ANNOTATION = "scale.coracle.dev/idle-time";

/** An address at which an application is reachable. */
export interface Address {
  /** Host, port and path for display. */
  text: string;
  /** Unset if the address cannot be opened in a browser. */
  url?: string;
  via: Reference;
}

/** A workload and its related objects. */
export interface Application {
  /** The App, the workload, a standalone pod, or a pod owner of a kind that the console does not watch. */
  object: Reference;
  /** Set if `object` is an App and the user can list Apps. */
  app?: AppObject;
  /** For an App, its Deployment or DaemonSet, if it has one. */
  workload?: Workload;
  /** Set for an App if the user cannot list workloads. Its status then provides the pod counts and addresses. */
  isWorkloadHidden?: boolean;
  template: PodTemplate;
  /** Where the pod template is defined. */
  origin: PodSpecOrigin;
  pods: Pod[];
  /** The unfinished pods that host an App's runs. They are not among `pods`. */
  runners: Pod[];
  services: Service[];
  /** The Ingresses and HTTPRoutes that route to the application. */
  routes: Reference[];
  addresses: Address[];
  findings: Finding[];
}

/** An application's status summary. */
export interface ApplicationState {
  tone: Tone;
  label: string;
  ready: number;
  desired: number;
}

/** Returns a unique key for an application. */
export function applicationKey({ namespace, kind, name }: Pick<Reference, "namespace" | "kind" | "name">): string {
  return `${namespace}/${kind}/${name}`;
}

/** Returns the route of an application page. */
export function applicationRoute({
  namespace = "",
  kind,
  name,
}: Pick<Reference, "namespace" | "kind" | "name">): string {
  return `/applications/${[namespace, kind, name].map(encodeURIComponent).join("/")}`;
}

/** Returns references to the application's Services, followed by its routes. */
export function networkResources({ services, routes }: Application): Reference[] {
  return [...services.map((service) => referenceTo("v1", "Service", service)), ...routes];
}

/** Returns the kind of the object that manages the pods. */
export function workloadKind({ object, workload, origin }: Application): string {
  return workload ? origin.object.kind : object.kind;
}

/** Returns the desired number of pods. */
export function desiredPods(application: Application): number {
  const { workload, pods } = application;
  const kind = workloadKind(application);
  const live = () => pods.filter((pod) => !isPodFinished(pod) && !pod.metadata.deletionTimestamp).length;
  if (!workload || kind === "CronJob") return live();
  if (kind === "DaemonSet") return workload.status?.desiredNumberScheduled ?? 0;
  if (kind !== "Job") return workload.spec.replicas ?? 1;
  const isFinished = ["Complete", "Failed"].some((type) => findCondition(workload.status?.conditions, type, "True"));
  return isFinished || workload.spec.suspend ? 0 : Math.max(1, live());
}

/** Whether all pods use the latest template, as in `kubectl rollout status`. */
export function isRolledOut({ origin, workload }: Application): boolean {
  if (!workload || !/^(Deployment|StatefulSet)$/.test(origin.object.kind)) return true;
  const { observedGeneration = 0, replicas = 0, updatedReplicas = 0 } = workload.status ?? {};
  return observedGeneration >= (workload.metadata.generation ?? 0) && updatedReplicas === replicas;
}

/**
 * Finds a ready pod that runs the current template. The pod watch can lag behind the workload watch, so cached pods may
 * be outdated even after the rollout has finished.
 */
export function updatedPod({ template, pods }: Application): Pod | undefined {
  const settings = ({ spec }: Pod | PodTemplate) => {
    const container = spec.containers[0];
    return JSON.stringify([container?.image, container?.args, container?.env, container?.ports]);
  };
  return pods.find((pod) => isPodReady(pod) && settings(pod) === settings(template));
}

/** Computes an application's status. */
export function applicationState(application: Application): ApplicationState {
  const { object, app, workload, isWorkloadHidden, pods, findings } = application;
  const { ready, desired } = podCounts(application);
  const state = (tone: Tone, label: string) => ({ tone, label, ready, desired });
  const scalesToZero = workload?.metadata.annotations?.[IDLE_TIME_ANNOTATION] !== undefined;
  if (app?.spec?.suspend) {
    const isStopped = findCondition(app.status?.conditions, "Available", "False")?.reason === "Suspended";
    return isStopped ? state("neutral", "Stopped") : state("info", "Stopping");
  }
  if (findings.some((finding) => finding.severity === "error"))
    return ready > 0 ? state("warn", "Degraded") : state("error", "Failing");
  if (app && !app.status?.servingRelease) return state("info", "Not serving yet");
  if (app?.status?.type === "Job") {
    if (app.status.lastRun?.result === "Running") return state("ok", "Running");
    return state("neutral", app.spec?.schedules ? "Scheduled" : "Idle");
  }
  if (isWorkloadHidden) {
    if (desired === 0) return state("neutral", "Idle");
    return ready < desired ? state("info", "Starting") : state("ok", "Running");
  }
  if (app && !workload) return state("info", "Starting");
  if (workload?.spec.suspend) return state("neutral", "Suspended");
  if (workload?.spec.paused) return state("neutral", "Paused");
  if (desired === 0) {
    if (object.kind === "CronJob") return state("neutral", "Scheduled");
    if (object.kind === "Job" || !workload)
      return state("neutral", pods.every(isPodFinished) ? "Completed" : "Terminating");
    return state("neutral", scalesToZero ? "Idle" : "Stopped");
  }
  if (ready < desired && pods.some(isCompiling)) return state("info", "Compiling");
  if (ready === 0)
    return state("info", scalesToZero && pods.length < 2 && isRolledOut(application) ? "Activating" : "Starting");
  if (!isRolledOut(application)) return state("info", "Rolling out");
  if (ready < desired) return state("info", "Starting");
  return findings.length > 0 ? state("warn", "Warning") : state("ok", "Running");
}

function podCounts(application: Application): { ready: number; desired: number } {
  const { app, isWorkloadHidden, pods } = application;
  if (isWorkloadHidden) return { ready: app?.status?.readyReplicas ?? 0, desired: app?.status?.desiredReplicas ?? 0 };
  let ready = 0;
  for (const pod of pods) if (isPodReady(pod)) ready++;
  return { ready, desired: desiredPods(application) };
}

/** The characters Kubernetes uses in generated names. */
const GENERATED = "[bcdfghjklmnpqrstvwxz2456789]";
const POD_SUFFIXES: Record<string, RegExp> = {
  Deployment: new RegExp(`^-${GENERATED}{5,10}-${GENERATED}{5}$`),
  StatefulSet: /^-\d+$/,
  DaemonSet: new RegExp(`^-${GENERATED}{5}$`),
  Job: new RegExp(`^-(\\d+-)?${GENERATED}{5}$`),
  CronJob: new RegExp(`^-\\d+-${GENERATED}{5}$`),
};

/** Matches an application's pods by name. The metrics history has only names and includes deleted pods. */
export function podNameMatcher(application: Application): (name: string) => boolean {
  const { object, pods, runners } = application;
  const present = new Set([...pods, ...runners].map((pod) => pod.metadata.name));
  const suffix = POD_SUFFIXES[workloadKind(application)];
  return (name) =>
    present.has(name) || (name.startsWith(object.name) && suffix?.test(name.slice(object.name.length)) === true);
}

function isCompiling(pod: Pod): boolean {
  return pod.status?.containerStatuses?.some((status) => status.state?.waiting?.reason === "Compiling") === true;
}
