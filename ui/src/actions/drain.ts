/** Pod filtering and eviction for node drains, following kubectl's rules. */
import type { Pod } from "kubernetes-types/core/v1";
import { create, toApiError } from "../api/client";
import { objectPath, PODS } from "../api/resources";
import type { Stored } from "../api/types";
import { isRunnerPod } from "../releases/types";

/** Delay before retrying an eviction blocked by a PodDisruptionBudget. */
const RETRY_MS = 2000;

/** Whether a drain skips the pod. DaemonSet pods and static pods would be recreated immediately. */
export function isSkippedByDrain({ metadata }: Stored<Pod>): boolean {
  const isDaemon = metadata.ownerReferences?.some(({ controller, kind }) => controller && kind === "DaemonSet");
  return isDaemon === true || metadata.annotations?.["kubernetes.io/config.mirror"] !== undefined;
}

/** Returns a warning if the evicted pod would interrupt a run, not be recreated, or lose its emptyDir data. */
export function evictionWarning(pod: Stored<Pod>): string | undefined {
  const { metadata, spec, status } = pod;
  if (status?.phase === "Succeeded" || status?.phase === "Failed") return undefined;
  if (isRunnerPod(pod)) return "May interrupt a run";
  if (!metadata.ownerReferences?.some(({ controller }) => controller)) return "Will not be recreated";
  return spec?.volumes?.some(({ emptyDir }) => emptyDir) ? "emptyDir data will be lost" : undefined;
}

/** Evicts a pod. While a disruption budget blocks the eviction, retries and passes the reason to `onBlocked`. */
export async function evict(
  pod: Stored<Pod>,
  signal: AbortSignal,
  onBlocked: (details: string) => void,
): Promise<void> {
  const { name, namespace, uid } = pod.metadata;
  const eviction = {
    apiVersion: "policy/v1",
    kind: "Eviction",
    metadata: { name, namespace },
    deleteOptions: { preconditions: { uid } },
  };
  if (pod.metadata.deletionTimestamp) return;
  while (!signal.aborted) {
    try {
      await create(`${objectPath(PODS, pod)}/eviction`, eviction);
      return;
    } catch (thrown) {
      const error = toApiError(thrown);
      // The pod was deleted or replaced by a pod with the same name.
      if (error.code === 404 || error.code === 409) return;
      // The pod will be deleted with its namespace.
      if (error.causes.some(({ reason }) => reason === "NamespaceTerminating")) return;
      if (error.code !== 429) throw error;
      onBlocked(error.causes[0]?.message ?? error.message);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
