/** Which pods a drain evicts, by kubectl's rules, and the evictions themselves. */
import type { Pod } from "kubernetes-types/core/v1";
import { create, toApiError } from "../api/client";
import { objectPath, PODS } from "../api/resources";
import type { Stored } from "../api/types";

/** How long an eviction waits after a PodDisruptionBudget has refused it. */
const RETRY_MS = 2000;

/** Whether a pod stays on a drained node: its DaemonSet or its kubelet would only bring it back. */
export function stays({ metadata }: Stored<Pod>): boolean {
  const isDaemon = metadata.ownerReferences?.some(({ controller, kind }) => controller && kind === "DaemonSet");
  return isDaemon === true || metadata.annotations?.["kubernetes.io/config.mirror"] !== undefined;
}

/** What is lost with a pod, if anything. kubectl asks for a flag in these cases. */
export function loss({ metadata, spec, status }: Stored<Pod>): string | undefined {
  if (status?.phase === "Succeeded" || status?.phase === "Failed") return undefined;
  if (!metadata.ownerReferences?.some(({ controller }) => controller)) return "Nothing will replace it";
  return spec?.volumes?.some(({ emptyDir }) => emptyDir) ? "Its emptyDir is lost" : undefined;
}

/** Evicts a pod, and tries again for as long as a budget forbids it, telling `onBlocked` why. */
export async function evict(pod: Stored<Pod>, signal: AbortSignal, onBlocked: (why: string) => void): Promise<void> {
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
      // The pod is gone, or another one has its name.
      if (error.code === 404 || error.code === 409) return;
      // Its namespace is being deleted, which ends the pod too.
      if (error.causes.some(({ reason }) => reason === "NamespaceTerminating")) return;
      if (error.code !== 429) throw error;
      onBlocked(error.causes[0]?.message ?? error.message);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
