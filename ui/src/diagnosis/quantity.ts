/** Kubernetes quantity parsing and pod resource requests. */
import type { Container, PodSpec } from "./objects";

const DECIMAL = { n: -9, u: -6, m: -3, k: 3, M: 6, G: 9, T: 12, P: 15, E: 18 } as Record<string, number>;

/** Parses a quantity such as `250m` or `1.5Gi`. Returns 0 if it is missing or invalid. */
export function parseQuantity(text: string | undefined): number {
  const [, digits, unit = "", binary] =
    /^([+-]?[\d.]+(?:[eE][+-]?\d+)?)(?:([numkKMGTPE])(i)?)?$/.exec(text ?? "") ?? [];
  const value = Number(digits ?? 0) || 0;
  if (binary) return value * 1024 ** ("KMGTPE".indexOf(unit) + 1);
  const exponent = DECIMAL[unit] ?? 0;
  return exponent < 0 ? value / 10 ** -exponent : value * 10 ** exponent;
}

/** Returns a container's resource request, which defaults to its limit. */
export function containerRequest({ resources }: Container, resource: string): number {
  return parseQuantity(resources?.requests?.[resource] ?? resources?.limits?.[resource]);
}

/** Returns a pod's effective request: the sum of its containers and sidecars, or the init container peak if higher. */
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

/** Returns the field path and value of the largest container request or limit for a resource. */
export function largestRequirement(spec: PodSpec, resource: string, section: "requests" | "limits" = "requests") {
  const all = (["containers", "initContainers"] as const).flatMap((list) =>
    (spec[list] ?? []).map(({ resources }, index) => {
      const written = resources?.[section]?.[resource] || !resources?.limits?.[resource] ? section : "limits";
      return { field: `${list}[${index}].resources.${written}.${resource}`, value: resources?.[written]?.[resource] };
    }),
  );
  return (
    all.sort((a, b) => parseQuantity(b.value) - parseQuantity(a.value))[0] ?? { field: "containers", value: undefined }
  );
}
