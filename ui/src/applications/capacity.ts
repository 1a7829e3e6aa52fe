/** Computes allocatable and used node resources. */
import { isNodeReady } from "../diagnosis/nodes";
import type { Node, Pod } from "../diagnosis/objects";
import { parseQuantity, podRequest } from "../diagnosis/quantity";
import { isPodFinished } from "../diagnosis/workloads";
import { memoize } from "./memoize";

/** CPU in cores, memory in bytes, and pod count. */
export interface ResourceAmounts {
  cpu: number;
  memory: number;
  pods: number;
}

/** The capacity of one node. */
export interface NodeCapacity {
  name: string;
  state: "Ready" | "Cordoned" | "Not ready";
  allocatable: ResourceAmounts;
  /** The greater of requests and actual usage, because few WebAssembly pods set requests. */
  used: ResourceAmounts;
}

/** Returns node capacities: unavailable nodes first, then by descending utilization. */
export function nodeCapacities(
  nodes: readonly Node[],
  pods: readonly Pod[],
  usage: ReadonlyMap<string, Omit<ResourceAmounts, "pods">>,
): NodeCapacity[] {
  const byName = new Map<string, NodeCapacity>();
  for (const node of nodes) {
    const state = !isNodeReady(node) ? "Not ready" : node.spec?.unschedulable ? "Cordoned" : "Ready";
    const { name } = node.metadata;
    byName.set(name, { name, state, allocatable: allocatableOf(node), used: { cpu: 0, memory: 0, pods: 0 } });
  }
  for (const pod of pods) {
    const node = byName.get(pod.spec.nodeName ?? "");
    if (node && !isPodFinished(pod)) add(node.used, requestsOf(pod));
  }
  for (const { name, used } of byName.values()) {
    for (const resource of ["cpu", "memory"] as const)
      used[resource] = Math.max(used[resource], usage.get(name)?.[resource] ?? 0);
  }
  const rank = ({ state, used, allocatable }: NodeCapacity) =>
    state === "Ready"
      ? Math.max(...(["cpu", "memory", "pods"] as const).map((it) => used[it] / allocatable[it] || 0))
      : 2;
  // Sort in 10% buckets so that small changes do not reorder rows.
  const ranked = [...byName.values()].map((node) => ({ node, step: Math.floor(rank(node) * 10) }));
  return ranked.sort((a, b) => b.step - a.step || (a.node.name < b.node.name ? -1 : 1)).map(({ node }) => node);
}

/** Sums the capacity of ready, schedulable nodes. */
export function totalCapacity(nodes: readonly NodeCapacity[]): Pick<NodeCapacity, "allocatable" | "used"> {
  const total = { allocatable: { cpu: 0, memory: 0, pods: 0 }, used: { cpu: 0, memory: 0, pods: 0 } };
  for (const node of nodes) {
    if (node.state !== "Ready") continue;
    add(total.allocatable, node.allocatable);
    add(total.used, node.used);
  }
  return total;
}

const allocatableOf = memoize(({ status }: Node): ResourceAmounts => {
  const { cpu, memory, pods } = status?.allocatable ?? {};
  return { cpu: parseQuantity(cpu), memory: parseQuantity(memory), pods: parseQuantity(pods) };
});

const requestsOf = memoize(
  ({ spec }: Pod): ResourceAmounts => ({ cpu: podRequest(spec, "cpu"), memory: podRequest(spec, "memory"), pods: 1 }),
);

function add(sum: ResourceAmounts, more: ResourceAmounts): void {
  sum.cpu += more.cpu;
  sum.memory += more.memory;
  sum.pods += more.pods;
}
