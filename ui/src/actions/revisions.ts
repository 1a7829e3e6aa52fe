/** Rollout history: ReplicaSets for Deployments, ControllerRevisions for other workloads. */
import type { ControllerRevision, ReplicaSet } from "kubernetes-types/apps/v1";
import type { PodTemplateSpec } from "kubernetes-types/core/v1";
import type { Stored } from "../api/types";

/** One revision of a workload's pod template. */
export interface Revision {
  number: number;
  template: PodTemplateSpec;
  created?: string;
  cause?: string;
}

/** A ReplicaSet or ControllerRevision. */
export type RevisionSource = Stored<Partial<Pick<ReplicaSet, "spec"> & Pick<ControllerRevision, "data" | "revision">>>;

/** Returns the revisions of the workload with this UID, newest first. */
export function getRevisions(uid: string, sources: readonly RevisionSource[]): Revision[] {
  return sources
    .filter(({ metadata }) => metadata.ownerReferences?.some((owner) => owner.uid === uid))
    .map(({ metadata: { annotations, creationTimestamp }, spec, data, revision }) => {
      const stored = spec?.template ?? (data as Pick<ReplicaSet, "spec"> | undefined)?.spec?.template;
      // Strip the controller's hash label and the `$patch` directive stored in ControllerRevisions.
      const { $patch: _, ...template } = structuredClone(stored ?? {}) as PodTemplateSpec & { $patch?: string };
      delete template.metadata?.labels?.["pod-template-hash"];
      const number = revision ?? Number(annotations?.["deployment.kubernetes.io/revision"] ?? 0);
      return { number, template, created: creationTimestamp, cause: annotations?.["kubernetes.io/change-cause"] };
    })
    .sort((a, b) => b.number - a.number);
}
