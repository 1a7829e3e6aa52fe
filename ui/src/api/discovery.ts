/** API resource discovery, using aggregated discovery (KEP-3352). */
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

/** Returns the cached discovery result. */
export function useDiscovery(): Discovery {
  return useStore(discovery);
}

/** Reloads discovery. Discovery cannot be watched, so views that show all resource types call this on mount. */
export async function refreshDiscovery(): Promise<DiscoveredResource[]> {
  const headers = { Accept: "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList" };
  const before = discovery.get();
  try {
    const lists = await Promise.all(
      ["/api", "/apis"].map((path) => json<{ items: ApiGroup[] }>(path, { headers, lowPriority: true })),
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

/** Finds a resource by its kubectl name, such as `deployments.apps`. */
export function findById<R extends Resource>(resources: R[], id: string): R | undefined {
  return resources.find((resource) => resourceId(resource) === id);
}

/** Finds the resource for an object or reference, ignoring the API version. */
export function findByKind<R extends Resource>(
  resources: R[],
  of: { apiVersion?: string; kind?: string },
): R | undefined {
  const group = of.apiVersion?.includes("/") ? of.apiVersion.split("/")[0] : "";
  return resources.find((resource) => resource.kind === of.kind && resource.group === group);
}

function groupResources(group: ApiGroup): DiscoveredResource[] {
  const byPlural = new Map<string, DiscoveredResource>();
  // Versions are sorted by preference.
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
