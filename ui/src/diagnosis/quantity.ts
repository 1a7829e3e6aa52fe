/** Kubernetes' quantities, and what a pod asks of a node. */
import type { Container, PodSpec } from "./objects";

const DECIMAL = { n: -9, u: -6, m: -3, k: 3, M: 6, G: 9, T: 12, P: 15, E: 18 } as Record<string, number>;

/** A quantity such as `250m` or `1.5Gi` as a number; 0 for what is none. */
export function parseQuantity(text: string | undefined): number {
  const [, digits, unit = "", binary] =
    /^([+-]?[\d.]+(?:[eE][+-]?\d+)?)(?:([numkKMGTPE])(i)?)?$/.exec(text ?? "") ?? [];
  const value = Number(digits ?? 0) || 0;
  if (binary) return value * 1024 ** ("KMGTPE".indexOf(unit) + 1);
  const exponent = DECIMAL[unit] ?? 0;
  return exponent < 0 ? value / 10 ** -exponent : value * 10 ** exponent;
}

/** What a container requests of a resource; a limit alone is the request too. */
export function containerRequest({ resources }: Container, resource: string): number {
  return parseQuantity(resources?.requests?.[resource] ?? resources?.limits?.[resource]);
}

/** What the scheduler reserves for a pod: its containers and sidecars together, or its largest init container. */
export function podRequest(spec: PodSpec, resource: string): number {
  let [running, peak] = [0, 0];
  for (const container of spec.initContainers ?? []) {
    const request = containerRequest(container, resource);
    peak = Math.max(peak, running + request);
    if (container.restartPolicy === "Always") running += request;
  }
  for (const container of spec.containers) running += containerRequest(container, resource);
  return parseQuantity(spec.resources?.requests?.[resource]) || Math.max(running, peak);
}

/** The field, below a pod's spec, of the container that has most of a resource, and its value there. */
export function largestDemand(spec: PodSpec, resource: string, side: "requests" | "limits" = "requests") {
  const all = (["containers", "initContainers"] as const).flatMap((list) =>
    (spec[list] ?? []).map(({ resources }, index) => {
      const written = resources?.[side]?.[resource] || !resources?.limits?.[resource] ? side : "limits";
      return { field: `${list}[${index}].resources.${written}.${resource}`, value: resources?.[written]?.[resource] };
    }),
  );
  return (
    all.sort((a, b) => parseQuantity(b.value) - parseQuantity(a.value))[0] ?? { field: "containers", value: undefined }
  );
}
