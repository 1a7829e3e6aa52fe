/** An application: a workload that nothing else owns, with its pods and with what leads to them. */

import type { Tone } from "../components";
import { type Finding, type Origin, type Reference, referenceTo } from "../diagnosis/finding";
import { conditionOf, type Pod, type PodTemplate, type Service, type Workload } from "../diagnosis/objects";
import { isPodFinished, isPodReady } from "../diagnosis/workloads";

/** The annotation that asks for scaling to zero. */
export const IDLE_TIME = "scale.coracle.dev/idle-time";

/** Where an application answers. */
export interface Address {
  /** Host, port and path, for people. */
  text: string;
  /** Absent where a browser cannot go. */
  url?: string;
  via: Reference;
}

/** What the console knows of an application. */
export interface Application {
  /** Its workload; a pod without an owner; or the owner of its pods, of a kind that the console does not follow. */
  object: Reference;
  workload?: Workload;
  template: PodTemplate;
  /** Where the template is written down. */
  origin: Origin;
  pods: Pod[];
  services: Service[];
  /** The Ingresses and HTTPRoutes that lead to it. */
  routes: Reference[];
  addresses: Address[];
  findings: Finding[];
}

/** How an application is, in a word or two. */
export interface State {
  tone: Tone;
  label: string;
  ready: number;
  desired: number;
}

/** Unique among applications. */
export function applicationKey({ namespace, kind, name }: Pick<Reference, "namespace" | "kind" | "name">): string {
  return `${namespace}/${kind}/${name}`;
}

/** The console's route of an application's page. */
export function applicationRoute({
  namespace = "",
  kind,
  name,
}: Pick<Reference, "namespace" | "kind" | "name">): string {
  return `/applications/${[namespace, kind, name].map(encodeURIComponent).join("/")}`;
}

/** Its Services, and then its routes. */
export function companionsOf({ services, routes }: Application): Reference[] {
  return [...services.map((service) => referenceTo("v1", "Service", service)), ...routes];
}

/** How many pods it should have now. */
export function desiredPods({ object, workload, pods }: Application): number {
  const live = () => pods.filter((pod) => !isPodFinished(pod) && !pod.metadata.deletionTimestamp).length;
  if (!workload || object.kind === "CronJob") return live();
  if (object.kind === "DaemonSet") return workload.status?.desiredNumberScheduled ?? 0;
  if (object.kind !== "Job") return workload.spec.replicas ?? 1;
  const isOver = ["Complete", "Failed"].some((type) => conditionOf(workload.status?.conditions, type, "True"));
  return isOver || workload.spec.suspend ? 0 : Math.max(1, live());
}

/** Whether the pods of the newest template have replaced all others, as `kubectl rollout status` decides it. */
export function isRolledOut({ object, workload }: Application): boolean {
  if (!workload || !/^(Deployment|StatefulSet)$/.test(object.kind)) return true;
  const { observedGeneration = 0, replicas = 0, updatedReplicas = 0 } = workload.status ?? {};
  return observedGeneration >= (workload.metadata.generation ?? 0) && updatedReplicas === replicas;
}

/**
 * A ready pod that runs the current template. The watch of pods may lag that of the workload, so a finished rollout
 * does not imply that the pods at hand are its own.
 */
export function updatedPod({ template, pods }: Application): Pod | undefined {
  const settings = ({ spec }: Pod | PodTemplate) => {
    const container = spec.containers[0];
    return JSON.stringify([container?.image, container?.args, container?.env, container?.ports]);
  };
  return pods.find((pod) => isPodReady(pod) && settings(pod) === settings(template));
}

/** The state of an application. */
export function stateOf(application: Application): State {
  const { object, workload, pods, findings } = application;
  let ready = 0;
  for (const pod of pods) if (isPodReady(pod)) ready++;
  const desired = desiredPods(application);
  const state = (tone: Tone, label: string) => ({ tone, label, ready, desired });
  const sleeps = workload?.metadata.annotations?.[IDLE_TIME] !== undefined;
  if (findings.some((finding) => finding.severity === "error"))
    return ready > 0 ? state("warn", "Degraded") : state("bad", "Failing");
  if (workload?.spec.suspend) return state("neutral", "Suspended");
  if (workload?.spec.paused) return state("neutral", "Paused");
  if (desired === 0) {
    if (object.kind === "CronJob") return state("neutral", "Scheduled");
    if (object.kind === "Job" || !workload)
      return state("neutral", pods.every(isPodFinished) ? "Completed" : "Stopping");
    return state("neutral", sleeps ? "Asleep" : "Stopped");
  }
  if (ready < desired && pods.some(isCompiling)) return state("info", "Compiling");
  if (ready === 0) return state("info", sleeps && pods.length < 2 && isRolledOut(application) ? "Waking" : "Starting");
  if (!isRolledOut(application)) return state("info", "Rolling out");
  if (ready < desired) return state("info", "Starting");
  return findings.length > 0 ? state("warn", "Troubled") : state("ok", "Running");
}

/** The letters of generated names. */
const GENERATED = "[bcdfghjklmnpqrstvwxz2456789]";
const POD_SUFFIXES: Record<string, RegExp> = {
  Deployment: new RegExp(`^-${GENERATED}{5,10}-${GENERATED}{5}$`),
  StatefulSet: /^-\d+$/,
  DaemonSet: new RegExp(`^-${GENERATED}{5}$`),
  Job: new RegExp(`^-(\\d+-)?${GENERATED}{5}$`),
  CronJob: new RegExp(`^-\\d+-${GENERATED}{5}$`),
};

/** Tells its pods by name. The history of numbers has only names, also of pods that are gone. */
export function podNameMatcher({ object, pods }: Application): (name: string) => boolean {
  const present = new Set(pods.map((pod) => pod.metadata.name));
  const suffix = POD_SUFFIXES[object.kind];
  return (name) =>
    present.has(name) || (name.startsWith(object.name) && suffix?.test(name.slice(object.name.length)) === true);
}

function isCompiling(pod: Pod): boolean {
  return pod.status?.containerStatuses?.some((status) => status.state?.waiting?.reason === "Compiling") === true;
}
