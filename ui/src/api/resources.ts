/** Resource types, their API paths and their console routes. */
import type { KubeObject } from "./types";

/** Identifies an API resource type. */
export interface Resource {
  /** Empty for the core group. */
  group: string;
  version: string;
  plural: string;
  kind: string;
  namespaced: boolean;
}

/** Defines a built-in resource, so that views can use it without waiting for discovery. */
export function builtIn(group: string, plural: string, kind: string, namespaced = true, version = "v1"): Resource {
  return { group, version, plural, kind, namespaced };
}

export const PODS = builtIn("", "pods", "Pod");
export const SERVICES = builtIn("", "services", "Service");
export const EVENTS = builtIn("", "events", "Event");
export const SECRETS = builtIn("", "secrets", "Secret");
export const CLAIMS = builtIn("", "persistentvolumeclaims", "PersistentVolumeClaim");
export const NODES = builtIn("", "nodes", "Node", false);
export const NAMESPACES = builtIn("", "namespaces", "Namespace", false);
export const DEPLOYMENTS = builtIn("apps", "deployments", "Deployment");
export const REPLICA_SETS = builtIn("apps", "replicasets", "ReplicaSet");
export const STATEFUL_SETS = builtIn("apps", "statefulsets", "StatefulSet");
export const DAEMON_SETS = builtIn("apps", "daemonsets", "DaemonSet");
export const CONTROLLER_REVISIONS = builtIn("apps", "controllerrevisions", "ControllerRevision");
export const JOBS = builtIn("batch", "jobs", "Job");
export const CRON_JOBS = builtIn("batch", "cronjobs", "CronJob");
export const INGRESSES = builtIn("networking.k8s.io", "ingresses", "Ingress");
export const ENDPOINT_SLICES = builtIn("discovery.k8s.io", "endpointslices", "EndpointSlice");
/** Not every cluster serves this resource, so check discovery before listing it. */
export const APPS = builtIn("apps.coracle.dev", "apps", "App", true, "v1alpha1");

/** Returns a resource's kubectl name, such as `pods` or `deployments.apps`. */
export function resourceId({ plural, group }: Pick<Resource, "plural" | "group">): string {
  return group ? `${plural}.${group}` : plural;
}

/** The `apiVersion` of a resource's objects. */
export function apiVersion({ group, version }: Resource): string {
  return group ? `${group}/${version}` : version;
}

/** Returns the API path of a collection, or of an object if `name` is set. Omit `namespace` for all namespaces. */
export function apiPath(resource: Resource, namespace?: string, name?: string): string {
  const scope = resource.namespaced && namespace ? `/namespaces/${segment(namespace)}` : "";
  const collection = `/${resource.group ? "apis" : "api"}/${apiVersion(resource)}${scope}/${resource.plural}`;
  return name ? `${collection}/${segment(name)}` : collection;
}

/** Returns the API path of an existing object. */
export function objectPath(resource: Resource, { metadata }: KubeObject): string {
  return apiPath(resource, metadata.namespace, metadata.name);
}

/** Returns the route of a resource's list page. */
export function listRoute(resource: Pick<Resource, "plural" | "group">): string {
  return `/r/${resourceId(resource)}`;
}

/** Returns the route of an object page or one of its tabs: `yaml`, `events`, `related`, `logs`, `terminal`. */
export function objectRoute(resource: Resource, object: { name: string; namespace?: string }, tab?: string): string {
  const namespace = resource.namespaced && object.namespace ? segment(object.namespace) : "-";
  return `${listRoute(resource)}/${namespace}/${segment(object.name)}${tab ? `/${tab}` : ""}`;
}

/** Encodes a path segment. Names can come from untrusted links, so this also prevents path traversal. */
export function segment(name: string): string {
  return /^\.\.?$/.test(name) ? "%00" : encodeURIComponent(name);
}
