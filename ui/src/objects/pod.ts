/** Combines a pod's regular, init and ephemeral containers. */
import type { Container, ContainerStatus, EphemeralContainer, Pod } from "kubernetes-types/core/v1";

/** A container with its status. */
export interface PodContainer {
  spec: Container | EphemeralContainer;
  status?: ContainerStatus;
  /** Unset for regular containers. */
  role?: "init" | "ephemeral";
}

/** Returns regular, init and ephemeral containers, in that order. */
export function podContainers({ spec, status }: Pod): PodContainer[] {
  const join = (specs: PodContainer["spec"][] = [], statuses: ContainerStatus[] = [], role?: PodContainer["role"]) =>
    specs.map((spec) => ({ spec, status: statuses.find(({ name }) => name === spec.name), role }));
  return [
    ...join(spec?.containers, status?.containerStatuses),
    ...join(spec?.initContainers, status?.initContainerStatuses, "init"),
    ...join(spec?.ephemeralContainers, status?.ephemeralContainerStatuses, "ephemeral"),
  ];
}
