/** Selectors for the pods that belong to an object. */
import type { LabelSelector } from "kubernetes-types/meta/v1";
import { APP_LABEL } from "../releases/types";
import type { ListOptions } from "./hooks";
import { APPS, type Resource, resourceId } from "./resources";
import type { KubeObject } from "./types";

const BY_LABEL_SELECTOR = [
  "deployments.apps",
  "replicasets.apps",
  "statefulsets.apps",
  "daemonsets.apps",
  "jobs.batch",
];
const BY_LABELS = ["services", "replicationcontrollers"];

/** Returns list options for the pods of an App, workload, Service or node, or undefined for other objects. */
export function podListOptions(
  resource: Resource,
  object: KubeObject & { spec?: { selector?: unknown } },
): ListOptions | undefined {
  const id = resourceId(resource);
  if (id === "nodes") return { fieldSelector: `spec.nodeName=${object.metadata.name}` };
  const selector = object.spec?.selector;
  let labelSelector = "";
  if (id === resourceId(APPS)) labelSelector = `${APP_LABEL}=${object.metadata.name}`;
  if (BY_LABEL_SELECTOR.includes(id)) labelSelector = formatSelector(selector ?? {});
  if (BY_LABELS.includes(id)) labelSelector = formatSelector({ matchLabels: selector as Record<string, string> });
  return labelSelector ? { namespace: object.metadata.namespace, labelSelector } : undefined;
}

/** Formats a label selector as a query parameter value. */
export function formatSelector({ matchLabels = {}, matchExpressions = [] }: LabelSelector): string {
  const expressions = matchExpressions.map(({ key, operator, values = [] }) => {
    if (operator === "Exists") return key;
    if (operator === "DoesNotExist") return `!${key}`;
    return `${key} ${operator.toLowerCase()} (${values.join(",")})`;
  });
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...expressions].join(",");
}
