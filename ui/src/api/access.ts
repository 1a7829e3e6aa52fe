/** What the user may do, as the server says. This only chooses what to offer: the server decides each request. */
import { token } from "../session/token";
import { json } from "./client";
import { useAsync } from "./hooks";
import { builtIn, type Resource } from "./resources";

/** How long an answer is reused. */
const ANSWER_MS = 30_000;
const answers = new Map<string, Promise<boolean>>();
token.subscribe(() => answers.clear());

/** Where a verb is to be used. */
export interface Scope {
  namespace?: string;
  name?: string;
  subresource?: string;
}

/** Asks by a SelfSubjectAccessReview. */
export function can(verb: string, resource: Resource, scope: Scope = {}): Promise<boolean> {
  const namespace = resource.namespaced ? scope.namespace : undefined;
  const resourceAttributes = { verb, group: resource.group, resource: resource.plural, ...scope, namespace };
  const key = JSON.stringify(resourceAttributes);
  let answer = answers.get(key);
  if (!answer) {
    const body = {
      apiVersion: "authorization.k8s.io/v1",
      kind: "SelfSubjectAccessReview",
      spec: { resourceAttributes },
    };
    const path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    // Without an answer the action is offered, and its own request tells.
    answer = json<{ status: { allowed: boolean } }>(path, { method: "POST", body, isMinor: true }).then(
      (review) => review.status.allowed,
      () => true,
    );
    answers.set(key, answer);
    setTimeout(() => answers.delete(key), ANSWER_MS);
  }
  return answer;
}

/** `can` as a hook; undefined until the answer is there. */
export function useCan(verb: string, resource: Resource, scope: Scope = {}): boolean | undefined {
  return useAsync(JSON.stringify([verb, resource, scope]), () => can(verb, resource, scope)).value;
}

/** Those of `resources` that the user may list in `namespace`. */
export async function listable<R extends Resource>(resources: R[], namespace: string | undefined): Promise<R[]> {
  // For administrators one question stands for all.
  if (await can("list", builtIn("*", "*", "*"), { namespace })) return resources;
  const allowed = await Promise.all(resources.map((resource) => can("list", resource, { namespace })));
  return resources.filter((_, index) => allowed[index]);
}
