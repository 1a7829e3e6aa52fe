/** The history of a workload: ReplicaSets for a Deployment, ControllerRevisions for the others. */
import type { ControllerRevision, ReplicaSet } from "kubernetes-types/apps/v1";
import type { PodTemplateSpec } from "kubernetes-types/core/v1";
import type { Stored } from "../api/types";

/** A template that a workload has had. */
export interface Revision {
  number: number;
  template: PodTemplateSpec;
  created?: string;
  cause?: string;
}

/** What keeps a revision. */
export type RevisionHolder = Stored<Partial<Pick<ReplicaSet, "spec"> & Pick<ControllerRevision, "data" | "revision">>>;

/** The revisions of the workload `uid`, the newest first. */
export function revisionsOf(uid: string, holders: readonly RevisionHolder[]): Revision[] {
  return holders
    .filter(({ metadata }) => metadata.ownerReferences?.some((owner) => owner.uid === uid))
    .map(({ metadata: { annotations, creationTimestamp }, spec, data, revision }) => {
      const stored = spec?.template ?? (data as Pick<ReplicaSet, "spec"> | undefined)?.spec?.template;
      // The hash is the controller's, and `$patch` belongs to the patch that a ControllerRevision holds.
      const { $patch: _, ...template } = structuredClone(stored ?? {}) as PodTemplateSpec & { $patch?: string };
      delete template.metadata?.labels?.["pod-template-hash"];
      const number = revision ?? Number(annotations?.["deployment.kubernetes.io/revision"] ?? 0);
      return { number, template, created: creationTimestamp, cause: annotations?.["kubernetes.io/change-cause"] };
    })
    .sort((a, b) => b.number - a.number);
}
