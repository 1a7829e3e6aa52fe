/** The three lists of a pod's containers as one. */
import type { Container, ContainerStatus, EphemeralContainer, Pod } from "kubernetes-types/core/v1";

/** A container with its status. */
export interface PodContainer {
  spec: Container | EphemeralContainer;
  status?: ContainerStatus;
  /** Absent for an ordinary container. */
  role?: "init" | "ephemeral";
}

/** The ordinary containers, then init containers, then ephemeral ones. */
export function podContainers({ spec, status }: Pod): PodContainer[] {
  const join = (specs: PodContainer["spec"][] = [], statuses: ContainerStatus[] = [], role?: PodContainer["role"]) =>
    specs.map((spec) => ({ spec, status: statuses.find(({ name }) => name === spec.name), role }));
  return [
    ...join(spec?.containers, status?.containerStatuses),
    ...join(spec?.initContainers, status?.initContainerStatuses, "init"),
    ...join(spec?.ephemeralContainers, status?.ephemeralContainerStatuses, "ephemeral"),
  ];
}
