/** The resources that the server has, from aggregated discovery (KEP-3352). */
import { Store, useStore } from "../store";
import { type ApiError, json, toApiError } from "./client";
import { type Resource, resourceId } from "./resources";

/** A resource in the preferred version of its group. */
export interface DiscoveredResource extends Resource {
  verbs: string[];
  shortNames: string[];
  subresources: string[];
}

/** All resources that can be listed. */
export interface Discovery {
  resources: DiscoveredResource[];
  loading: boolean;
  error?: ApiError;
}

interface ApiGroup {
  metadata: { name?: string };
  versions?: {
    version: string;
    resources?: {
      resource: string;
      responseKind?: { kind: string };
      scope: string;
      verbs?: string[];
      shortNames?: string[];
      subresources?: { subresource: string }[];
    }[];
  }[];
}

const discovery = new Store<Discovery>({ resources: [], loading: true });

/** The resources as last read. */
export function useDiscovery(): Discovery {
  return useStore(discovery);
}

/** Reads the resources again. Discovery cannot be watched, so views that offer all kinds call this as they open. */
export async function refreshDiscovery(): Promise<DiscoveredResource[]> {
  const headers = { Accept: "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList" };
  const before = discovery.get();
  try {
    const lists = await Promise.all(
      ["/api", "/apis"].map((path) => json<{ items: ApiGroup[] }>(path, { headers, isMinor: true })),
    );
    const resources = lists.flatMap((list) => list.items).flatMap(groupResources);
    if (before.error || JSON.stringify(resources) !== JSON.stringify(before.resources)) {
      discovery.set({ resources, loading: false });
    }
  } catch (error) {
    discovery.set({ ...before, loading: false, error: toApiError(error) });
  }
  return discovery.get().resources;
}

/** The resource with kubectl's name `id`. */
export function findById<R extends Resource>(resources: R[], id: string): R | undefined {
  return resources.find((resource) => resourceId(resource) === id);
}

/** The resource of an object or a reference, whatever its version. */
export function findByKind<R extends Resource>(
  resources: R[],
  of: { apiVersion?: string; kind?: string },
): R | undefined {
  const group = of.apiVersion?.includes("/") ? of.apiVersion.split("/")[0] : "";
  return resources.find((resource) => resource.kind === of.kind && resource.group === group);
}

function groupResources(group: ApiGroup): DiscoveredResource[] {
  const byPlural = new Map<string, DiscoveredResource>();
  // Versions come in the order of preference.
  for (const { version, resources = [] } of group.versions ?? []) {
    for (const { resource, responseKind, scope, verbs = [], shortNames = [], subresources = [] } of resources) {
      if (byPlural.has(resource) || !responseKind || !verbs.includes("list")) continue;
      byPlural.set(resource, {
        group: group.metadata.name ?? "",
        version,
        plural: resource,
        kind: responseKind.kind,
        namespaced: scope === "Namespaced",
        verbs,
        shortNames,
        subresources: subresources.map((entry) => entry.subresource),
      });
    }
  }
  return [...byPlural.values()];
}
