/** Lists every resource type to find dependents, because owners do not reference their dependents. */
import { filterListable } from "../api/access";
import { type DiscoveredResource, refreshDiscovery } from "../api/discovery";
import { watchSpec } from "../api/hooks";
import { type Resource, resourceId } from "../api/resources";
import type { KubeObject } from "../api/types";
import { listOnce } from "../api/watch";
import type { GraphObject } from "./ownership";

/** The objects visible to the user in a namespace or the cluster. */
export interface Scan {
  members: GraphObject[];
  /** The resource types that were listed. */
  resources: DiscoveredResource[];
  /** Whether any resource type was forbidden or failed to list. */
  incomplete: boolean;
}

/** Lists the metadata of all objects in `namespace`, or cluster-wide if it is unset. `only` filters resource types. */
export async function scan(
  namespace: string | undefined,
  only: (resource: Resource) => boolean = () => true,
): Promise<Scan> {
  const candidates = (await refreshDiscovery()).filter(
    (resource) =>
      resource.verbs.includes("delete") &&
      resource.kind !== "Event" &&
      // A job can create hundreds per second, which the graph would have to watch.
      resourceId(resource) !== "runs.apps.coracle.dev" &&
      (resource.namespaced || !namespace) &&
      only(resource),
  );
  const resources = await filterListable(candidates, namespace);
  const lists = await Promise.all(
    resources.map((resource) => listOnce<KubeObject>(watchSpec(resource, "metadata", { namespace }))),
  );
  const members = resources.flatMap(
    (resource, index) => lists[index]?.items.map(({ metadata }) => ({ kind: resource.kind, resource, metadata })) ?? [],
  );
  return { members, resources, incomplete: resources.length < candidates.length || lists.some(({ error }) => error) };
}
