/** Permission checks. They only control what the UI shows; the server still authorizes every request. */
import { token } from "../session/token";
import { json } from "./client";
import { useAsync } from "./hooks";
import { builtIn, type Resource } from "./resources";

/** How long an access review result is cached. */
const CACHE_TTL_MS = 30_000;
const cache = new Map<string, Promise<boolean>>();
token.subscribe(() => cache.clear());

/** The target of a permission check. */
export interface Scope {
  namespace?: string;
  name?: string;
  subresource?: string;
}

/** Checks a permission with a SelfSubjectAccessReview. */
export function can(verb: string, resource: Resource, scope: Scope = {}): Promise<boolean> {
  const namespace = resource.namespaced ? scope.namespace : undefined;
  const resourceAttributes = { verb, group: resource.group, resource: resource.plural, ...scope, namespace };
  const key = JSON.stringify(resourceAttributes);
  let result = cache.get(key);
  if (!result) {
    const body = {
      apiVersion: "authorization.k8s.io/v1",
      kind: "SelfSubjectAccessReview",
      spec: { resourceAttributes },
    };
    const path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    // If the review fails, show the action anyway. The actual request reports any denial.
    result = json<{ status: { allowed: boolean } }>(path, { method: "POST", body, lowPriority: true }).then(
      (review) => review.status.allowed,
      () => true,
    );
    cache.set(key, result);
    setTimeout(() => cache.delete(key), CACHE_TTL_MS);
  }
  return result;
}

/** Hook version of `can`. Returns undefined while loading. */
export function useCan(verb: string, resource: Resource, scope: Scope = {}): boolean | undefined {
  return useAsync(JSON.stringify([verb, resource, scope]), () => can(verb, resource, scope)).value;
}

/** A permission in a namespace, as a SelfSubjectRulesReview lists it. */
export interface ResourceRule {
  verbs: string[];
  apiGroups?: string[];
  resources?: string[];
  resourceNames?: string[];
}

/** Lists the objects that the user may watch by name, such as the application of an access token. */
export async function grantedNames(resource: Resource, namespace: string): Promise<string[]> {
  const body = { apiVersion: "authorization.k8s.io/v1", kind: "SelfSubjectRulesReview", spec: { namespace } };
  const path = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
  const review = await json<{ status: { resourceRules?: ResourceRule[] } }>(path, { method: "POST", body });
  return namesInRules(review.status.resourceRules ?? [], resource);
}

/** Returns the sorted names of a resource's objects for which `rules` grant `watch`. */
export function namesInRules(rules: readonly ResourceRule[], { group, plural }: Resource): string[] {
  const covers = (granted: string[] | undefined, wanted: string) =>
    granted?.some((item) => item === wanted || item === "*");
  const names = rules
    .filter((rule) => covers(rule.verbs, "watch") && covers(rule.apiGroups, group) && covers(rule.resources, plural))
    .flatMap((rule) => rule.resourceNames ?? []);
  return [...new Set(names)].sort();
}

/** Filters `resources` to those the user can list in `namespace`. */
export async function filterListable<R extends Resource>(resources: R[], namespace: string | undefined): Promise<R[]> {
  // A single wildcard check is enough for administrators.
  if (await can("list", builtIn("*", "*", "*"), { namespace })) return resources;
  const allowed = await Promise.all(resources.map((resource) => can("list", resource, { namespace })));
  return resources.filter((_, index) => allowed[index]);
}
