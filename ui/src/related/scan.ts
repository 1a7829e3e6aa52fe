/** Dependents are found only by their own references, so every kind has to be read once. */
import { listable } from "../api/access";
import { type DiscoveredResource, refreshDiscovery } from "../api/discovery";
import { watchSpec } from "../api/hooks";
import type { Resource } from "../api/resources";
import type { KubeObject } from "../api/types";
import { listOnce } from "../api/watch";
import type { Member } from "./ownership";

/** What the user can see of a namespace or of the cluster. */
export interface Scan {
  members: Member[];
  /** The kinds that were read. */
  resources: DiscoveredResource[];
  /** Some kinds were not allowed, or failed. */
  incomplete: boolean;
}

/** Reads the metadata of everything in `namespace`, or without one of everything; `only` narrows the kinds. */
export async function scan(
  namespace: string | undefined,
  only: (resource: Resource) => boolean = () => true,
): Promise<Scan> {
  const candidates = (await refreshDiscovery()).filter(
    (resource) =>
      resource.verbs.includes("delete") &&
      resource.kind !== "Event" &&
      (resource.namespaced || !namespace) &&
      only(resource),
  );
  const resources = await listable(candidates, namespace);
  const lists = await Promise.all(
    resources.map((resource) => listOnce<KubeObject>(watchSpec(resource, "metadata", { namespace }))),
  );
  const members = resources.flatMap(
    (resource, index) => lists[index]?.items.map(({ metadata }) => ({ kind: resource.kind, resource, metadata })) ?? [],
  );
  return { members, resources, incomplete: resources.length < candidates.length || lists.some(({ error }) => error) };
}
