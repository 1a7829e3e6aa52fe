/** The App object (crates/apps/apps-types), and the labels and owner references of the objects that belong to one. */
import type { KubeObject } from "../api/types";
import type { Condition, StringMap } from "../diagnosis/objects";

/** The label with the application's name, on all of its objects and pods. */
export const APP_LABEL = "apps.coracle.dev/app";
/** The label of pods with the number of their release. Scheduled requests lack it. */
export const RELEASE_LABEL = "apps.coracle.dev/release";
/** The label of a preview, with the name of the application that it was copied from. */
export const PREVIEW_LABEL = "apps.coracle.dev/preview-of";
const TRIAL_LABEL = "apps.coracle.dev/trial";
const SCHEDULE_LABEL = "apps.coracle.dev/schedule-of";
const RUNNER_LABEL = "apps.coracle.dev/runner";

/** An App, as the Kubernetes API returns it. It has no status until the controller has seen it. */
export interface AppObject extends KubeObject {
  spec?: AppSpec;
  status?: AppStatus;
}

/** The desired state. Only the fields that the console interprets have types. */
export interface AppSpec {
  image?: string;
  type?: AppType;
  replicas?: number;
  scaleToZero?: string;
  targetCpu?: string;
  eachNode?: StringMap;
  schedules?: Schedule[];
  suspend?: boolean;
  sandbox?: boolean;
  /** When the App is deleted (RFC 3339). */
  expiresAt?: string;
  [field: string]: string | number | boolean | string[] | StringMap | Schedule[] | undefined;
}

/** How an application runs. */
export type AppType = "Service" | "Worker" | "Job";

/** A scheduled run of a job, or with a path, a scheduled request to a service. */
export interface Schedule {
  cron: string;
  path?: string;
  /** Whether visitors may request the path too. */
  public?: boolean;
}

/** The observed state. */
export interface AppStatus {
  conditions?: Condition[];
  type?: AppType;
  release?: number;
  servingRelease?: number;
  desiredReplicas: number;
  replicas: number;
  readyReplicas: number;
  nodes?: Record<"updated" | "pending" | "failed" | "offline" | "deferred", number>;
  hosts?: { name: string; urls?: string[]; secretName?: string; conditions: Condition[] }[];
  restarts: number;
  lastCrash?: Crash;
  schedules?: (Schedule & { lastRun?: RunSummary })[];
  lastRun?: RunSummary;
  secretNames?: string[];
  volumeClaim?: string;
  lastBackup?: string;
  restore?: { phase: "Filling" | "Switching" | "Completed" | "Failed"; volume: string; node: string };
}

/** An exit of a container that should have kept running. */
export interface Crash {
  pod: string;
  release?: number;
  time: string;
  exitCode: number;
  reason?: string;
  message?: string;
}

/** A run of a job, or a scheduled request. */
export interface RunSummary {
  /** The name of the run. */
  job: string;
  pod?: string;
  startedAt?: string;
  result: "Running" | "Succeeded" | "Failed";
  message?: string;
}

/** Whether a reference is to an App. Other API groups also have a kind with that name. */
export function isApp({ apiVersion, kind }: { apiVersion: string; kind: string }): boolean {
  return kind === "App" && apiVersion.startsWith("apps.coracle.dev/");
}

/** Returns the reference to the App that controls an object, if there is one. */
export function controllingApp({ metadata }: KubeObject) {
  return metadata.ownerReferences?.find((owner) => owner.controller && isApp(owner));
}

/** Whether a pod hosts runs. It is not a replica, and it exits when it has been idle. */
export function isRunnerPod({ metadata: { labels } }: KubeObject): boolean {
  return labels !== undefined && RUNNER_LABEL in labels;
}

/** Whether a pod only tests a release or sends a scheduled request. The App's status reports its outcome. */
export function isAuxiliaryPod({ metadata: { labels } }: KubeObject): boolean {
  return labels !== undefined && (TRIAL_LABEL in labels || SCHEDULE_LABEL in labels);
}
