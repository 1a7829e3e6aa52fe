/**
 * Groups objects into applications and diagnoses problems. This runs on every watch update, so it uses indexes and
 * visits each object a bounded number of times.
 */
import { APPS, apiVersion } from "../api/resources";
import type { KubeObject } from "../api/types";
import { diagnoseApp } from "../diagnosis/apps";
import { type Certificate, parseCertificate } from "../diagnosis/certificate";
import { type Context, type Finding, type Reference, referenceTo } from "../diagnosis/finding";
import { diagnoseNode } from "../diagnosis/nodes";
import {
  type Claim,
  type Event,
  eventTimestamp,
  type Gateway,
  type HttpRoute,
  type Ingress,
  keyOf,
  matchesSelector,
  type Node,
  type Pod,
  type PodTemplate,
  type Secret,
  type Service,
  type Workload,
} from "../diagnosis/objects";
import { diagnoseGateway, diagnoseHttpRoute, diagnoseIngress, diagnoseService } from "../diagnosis/routes";
import { diagnoseClaim } from "../diagnosis/volumes";
import { diagnosePods, diagnoseWorkload, isPodFinished } from "../diagnosis/workloads";
import { type AppObject, controllingApp, isApp, isAuxiliaryPod, isRunnerPod, RELEASE_LABEL } from "../releases/types";
import { appAddresses, httpRouteTargets, ingressTargets, type RouteTarget, serviceAddresses } from "./addresses";
import { type Application, applicationKey, desiredPods } from "./application";
import { memoize } from "./memoize";
import type { Steps } from "./timeSlice";

/** The objects to analyze. An undefined list means unknown, not empty. */
export interface Inventory {
  apps?: readonly AppObject[];
  pods?: readonly Pod[];
  deployments?: readonly Workload[];
  statefulSets?: readonly Workload[];
  daemonSets?: readonly Workload[];
  jobs?: readonly Workload[];
  cronJobs?: readonly Workload[];
  services?: readonly Service[];
  ingresses?: readonly Ingress[];
  httpRoutes?: readonly HttpRoute[];
  gateways?: readonly Gateway[];
  claims?: readonly Claim[];
  secrets?: readonly Secret[];
  warnings?: readonly Event[];
  nodes?: readonly Node[];
}

/** A finding and the applications it affects. */
export interface Problem extends Finding {
  /** Empty if the object does not belong to an application. */
  applications: Reference[];
}

/** The applications and problems found in an inventory. */
export interface Analysis {
  applications: Application[];
  /** Sorted with errors first. */
  problems: Problem[];
}

/** Number of pods to process between checks of the time budget. Checking after every pod would be too slow. */
const PODS_PER_STEP = 100;
/** Maximum number of Services that get a selector suggestion. Each suggestion scans the namespace's applications. */
const MAX_SUGGESTIONS = 20;

const WORKLOADS = [
  ["deployments", "apps/v1", "Deployment"],
  ["statefulSets", "apps/v1", "StatefulSet"],
  ["daemonSets", "apps/v1", "DaemonSet"],
  ["cronJobs", "batch/v1", "CronJob"],
  ["jobs", "batch/v1", "Job"],
] as const;

/** Groups and diagnoses the objects of an inventory at the time `now`. */
export function* analyze(inventory: Inventory, now: number): Steps<Analysis> {
  const context = buildContext(inventory, now);
  const applications = yield* group(inventory);
  const problems = new Map<string, Problem>();
  const report: Report = (findings, affected) => {
    for (const finding of findings) {
      const key = problemKey(finding);
      const problem = problems.get(key) ?? { ...finding, applications: [] };
      problems.set(key, problem);
      for (const application of affected) {
        if (application.findings.includes(problem)) continue;
        problem.applications.push(application.object);
        application.findings.push(problem);
      }
    }
  };
  for (const application of applications) {
    if (application.app) report(diagnoseApp(application.app), [application]);
    yield report(diagnose(application, context), [application]);
  }
  yield* linkRoutes(inventory, yield* linkServices(inventory, applications, report), context, report);
  for (const claim of inventory.claims ?? []) yield report(toArray(diagnoseClaim(claim, context)), []);
  for (const node of inventory.nodes ?? []) report(toArray(diagnoseNode(node)), []);
  const order = (problem: Problem) =>
    `${problem.severity} ${problem.object.namespace ?? ""} ${(problem.applications[0] ?? problem.object).name}`;
  return { applications, problems: [...problems.values()].sort((a, b) => (order(a) < order(b) ? -1 : 1)) };
}

/** Returns the key used to merge duplicate findings into one problem. */
export function problemKey({ object, field, title }: Finding): string {
  return `${applicationKey(object)} ${field} ${title}`;
}

type Report = (findings: Finding[], affected: Iterable<Application>) => void;

function diagnose(application: Application, context: Context): Finding[] {
  const { object, workload, pods, origin } = application;
  if (!workload && isApp(object)) return diagnoseRunners(application, context);
  if (!workload) return diagnosePods(pods, origin, context);
  // For a CronJob, diagnose only the latest Job.
  const run = (pod: Pod) => controllerOf(pod)?.name ?? "";
  const last = object.kind === "CronJob" ? pods.map(run).sort().at(-1) : undefined;
  const current = last === undefined ? pods : pods.filter((pod) => run(pod) === last);
  return diagnoseWorkload(workload, current, desiredPods(application), origin, context);
}

/** Explains why the pods for an App's runs do not start. The App defines them, so the findings refer to it. */
function diagnoseRunners({ object, runners }: Application, context: Context): Finding[] {
  const pending = runners.filter((pod) => pod.status?.phase === "Pending");
  if (!pending[0]) return [];
  const findings = diagnosePods(pending, { object, path: "spec", spec: pending[0].spec }, context);
  return findings.map((finding) => (finding.object === object ? { ...finding, field: "spec" } : finding));
}

function* group(inventory: Inventory): Steps<Application[]> {
  const applications: Application[] = [];
  const byOwner = new Map<string, Application>();
  const add = (object: Reference, template: PodTemplate, origin: Application["origin"], workload?: Workload) => {
    const application = {
      object,
      workload,
      template,
      origin,
      pods: [],
      runners: [],
      services: [],
      routes: [],
      addresses: [],
      findings: [],
    };
    applications.push(application);
    byOwner.set(applicationKey(object), application);
    return application as Application;
  };
  // An App has no workload until a release is rolled out. The workload may also be listed before the App is.
  const findOrAddApp = ({ namespace, name }: { namespace?: string; name: string }) => {
    const object = { apiVersion: apiVersion(APPS), kind: APPS.kind, namespace, name };
    const spec = { containers: [] };
    return byOwner.get(applicationKey(object)) ?? add(object, { spec }, { object, path: "spec", spec });
  };
  for (const app of inventory.apps ?? []) {
    const application = findOrAddApp(app.metadata);
    application.app = app;
    if (!inventory.deployments) application.isWorkloadHidden = true;
    if (!inventory.ingresses) application.addresses = appAddresses(app, application.object);
    yield;
  }
  for (const [list, version, kind] of WORKLOADS) {
    for (const workload of inventory[list] ?? []) {
      const object = referenceTo(version, kind, workload);
      const owner = controllerOf(workload);
      const cronJob =
        owner?.kind === "CronJob" ? byOwner.get(applicationKey({ ...owner, namespace: object.namespace })) : undefined;
      const template = workload.spec.template ?? workload.spec.jobTemplate?.spec.template;
      const path = workload.spec.template ? "spec.template.spec" : "spec.jobTemplate.spec.template.spec";
      if (owner && isApp(owner) && template) {
        const application = findOrAddApp({ namespace: object.namespace, name: owner.name });
        byOwner.set(applicationKey(object), application);
        adopt(application, workload, template, { object, path, spec: template.spec });
      } else if (cronJob) byOwner.set(applicationKey(object), cronJob);
      else if (template) add(object, template, { object, path, spec: template.spec }, workload);
      yield;
    }
  }
  for (const [index, pod] of (inventory.pods ?? []).entries()) {
    if (index % PODS_PER_STEP === 0) yield;
    if (isAuxiliaryPod(pod)) continue;
    const { owner, key } = ownerOf(pod);
    const known = byOwner.get(key);
    if (isRunnerPod(pod)) {
      // Those that run uploaded modules belong to no application.
      if (isApp(owner) && !isPodFinished(pod)) findOrAddApp(owner).runners.push(pod);
      continue;
    }
    // Ignore terminating pods of a deleted workload.
    if (!known && pod.metadata.deletionTimestamp && owner.kind !== "Pod") continue;
    (known ?? add(owner, pod, { object: referenceTo("v1", "Pod", pod), path: "spec", spec: pod.spec })).pods.push(pod);
  }
  return applications;
}

/** Describes an App with its Deployment or DaemonSet, if that runs a release. */
function adopt(application: Application, workload: Workload, template: PodTemplate, origin: Application["origin"]) {
  const hasTemplate = application.template.spec.containers.length > 0;
  if (hasTemplate || origin.object.kind.endsWith("Job") || !template.metadata?.labels?.[RELEASE_LABEL]) return;
  application.template = template;
  application.origin = origin;
  application.workload = workload;
}

/** Finds a pod's owner. Deployment names are derived from ReplicaSet names, which avoids watching ReplicaSets. */
const ownerOf = memoize((pod: Pod) => {
  const { namespace, labels } = pod.metadata;
  const controller = controllerOf(pod);
  const suffix = `-${labels?.["pod-template-hash"]}`;
  let owner = referenceTo("v1", "Pod", pod);
  if (controller?.kind === "ReplicaSet" && controller.name.endsWith(suffix)) {
    owner = { apiVersion: "apps/v1", kind: "Deployment", namespace, name: controller.name.slice(0, -suffix.length) };
  } else if (controller && controller.kind !== "Node") {
    owner = { apiVersion: controller.apiVersion, kind: controller.kind, namespace, name: controller.name };
  }
  return { owner, key: applicationKey(owner) };
});

/** Attaches Services to applications. Returns the applications selected by each Service. */
function* linkServices(
  inventory: Inventory,
  applications: Application[],
  report: Report,
): Steps<Map<string, Application[]>> {
  const byLabel = new Map<string, Application[]>();
  const byNamespace = new Map<string, Application[]>();
  const byApp = new Map<string, Application[]>();
  for (const application of applications) {
    const { namespace = "" } = application.object;
    yield;
    append(byNamespace, namespace, application);
    if (isApp(application.object)) append(byApp, `${namespace}/${application.object.name}`, application);
    for (const label of Object.entries(application.template.metadata?.labels ?? {}))
      append(byLabel, `${namespace} ${label}`, application);
  }
  const nodeAddress = inventory.nodes?.[0]?.status?.addresses?.find(({ type }) => type.endsWith("IP"))?.address;
  const backends = new Map<string, Application[]>();
  let suggestions = 0;
  for (const service of inventory.services ?? []) {
    yield;
    const { namespace = "", annotations } = service.metadata;
    const { selector = {} } = service.spec;
    const candidates = Object.entries(selector).map((label) => byLabel.get(`${namespace} ${label}`) ?? []);
    if (candidates.length === 0) continue;
    const siblings = byNamespace.get(namespace) ?? [];
    const fewest = candidates.reduce((a, b) => (b.length < a.length ? b : a));
    const owner = controllingApp(service);
    let selected = owner
      ? (byApp.get(`${namespace}/${owner.name}`) ?? [])
      : fewest.filter(({ template }) => matchesSelector(selector, template.metadata?.labels));
    // Fall back to pod labels, because controllers add labels that are not in the template.
    if (selected.length === 0 && !owner)
      selected = siblings.filter(({ pods }) => pods.some((pod) => matchesSelector(selector, pod.metadata.labels)));
    backends.set(keyOf(service), selected);
    for (const application of selected) {
      application.services.push(service);
      application.addresses.push(...serviceAddresses(service, nodeAddress));
    }
    // The Service of an App exists before its first release has pods.
    if (owner) continue;
    // A custom resource scaled to zero has no pods or known template, but its Service is annotated.
    const isUncertain =
      !inventory.pods || !inventory.deployments || annotations?.["scale.coracle.dev/activation"] !== undefined;
    if (selected.length === 0 && isUncertain) continue;
    const others = () =>
      suggestions++ < MAX_SUGGESTIONS ? siblings.map(({ template }) => template.metadata?.labels ?? {}) : [];
    const templates = selected.map(({ template }) => template);
    report(diagnoseService(service, templates, others), selected);
  }
  return backends;
}

function* linkRoutes(
  inventory: Inventory,
  backends: Map<string, Application[]>,
  context: Context,
  report: Report,
): Steps<void> {
  const link = (targets: RouteTarget[], findings: Finding[]) => {
    const reached = new Set<Application>();
    for (const { service, via, address } of targets.toReversed()) {
      for (const application of backends.get(service) ?? []) {
        if (!reached.has(application)) application.routes.push(via);
        reached.add(application);
        // List route addresses before Service addresses.
        if (address && !application.addresses.some(({ url }) => url && url === address.url))
          application.addresses.unshift(address);
      }
    }
    report(findings, reached);
  };
  const gateways = byKey(inventory.gateways ?? []);
  for (const ingress of inventory.ingresses ?? [])
    yield link(cachedIngressTargets(ingress), diagnoseIngress(ingress, context));
  for (const route of inventory.httpRoutes ?? [])
    yield link(httpRouteTargets(route, gateways), diagnoseHttpRoute(route));
  for (const gateway of gateways.values()) report(diagnoseGateway(gateway, context), []);
}

const cachedIngressTargets = memoize(ingressTargets);

const NONE: never[] = [];

function buildContext(inventory: Inventory, now: number): Context {
  const warnings = warningsByUid(inventory.warnings ?? NONE);
  return {
    now,
    events: (object) => warnings.get(object.metadata.uid) ?? NONE,
    nodes: nodesByName(inventory.nodes ?? NONE),
    claims: inventory.claims && byKey(inventory.claims),
    services: inventory.services && byKey(inventory.services),
    certificates: inventory.secrets && certificatesOf(inventory.secrets),
  };
}

const warningsByUid = memoize((warnings: readonly Event[]) => {
  const byUid = new Map<string, Event[]>();
  for (const event of warnings) append(byUid, event.involvedObject.uid ?? "", event);
  // Timestamps have one-second resolution. On a tie, treat the later list entry as newer.
  for (const events of byUid.values()) events.reverse().sort((a, b) => eventTimestamp(b) - eventTimestamp(a));
  return byUid;
});

const nodesByName = memoize((nodes: readonly Node[]) => new Map(nodes.map((node) => [node.metadata.name, node])));

const certificatesOf = memoize(
  (secrets: readonly Secret[]) =>
    new Map<string, Certificate | null>(secrets.map((it) => [keyOf(it), parseCertificate(it.data?.["tls.crt"])])),
);

const indexed = memoize((objects: readonly KubeObject[]) => new Map(objects.map((object) => [keyOf(object), object])));

function byKey<T extends KubeObject>(objects: readonly T[]): ReadonlyMap<string, T> {
  return indexed(objects) as Map<string, T>;
}

function controllerOf({ metadata }: KubeObject) {
  return metadata.ownerReferences?.find((owner) => owner.controller);
}

function append<T>(map: Map<string, T[]>, key: string, value: T): void {
  const list = map.get(key);
  if (list) list.push(value);
  else map.set(key, [value]);
}

function toArray(finding: Finding | undefined): Finding[] {
  return finding ? [finding] : [];
}
