/** The node capacity card. */
import { useMemo } from "react";
import { Link } from "wouter";
import { listRoute, NODES, objectRoute } from "../api/resources";
import { Meter } from "../charts/Chart";
import { USAGE } from "../charts/history";
import { BYTES, CORES, COUNT } from "../charts/units";
import type { Metrics } from "../charts/useMetrics";
import { Badge, Card } from "../components";
import type { Node, Pod } from "../diagnosis/objects";
import { type NodeCapacity, nodeCapacities, type ResourceAmounts, totalCapacity } from "./capacity";

const NODES_SHOWN = 5;
const RESOURCES = [
  ["cpu", "CPU", CORES],
  ["memory", "Memory", BYTES],
  ["pods", "Pods", COUNT],
] as const;

interface Props {
  nodes: readonly Node[];
  /** Pods in all namespaces. If omitted, capacity is based on usage only and ignores requests. */
  pods?: readonly Pod[];
  metrics: Metrics;
}

/** Shows the cluster total and the most utilized nodes. */
export function Nodes({ nodes, pods, metrics }: Props) {
  const capacities = useMemo(() => {
    const usage = new Map<string, Omit<ResourceAmounts, "pods">>();
    for (const { name, points } of metrics.history.select("node")) {
      usage.set(name, { cpu: points.at(-1)?.[USAGE.cores] ?? 0, memory: points.at(-1)?.[USAGE.bytes] ?? 0 });
    }
    return nodeCapacities(nodes, pods ?? [], usage);
  }, [nodes, pods, metrics]);
  const ready = capacities.filter(({ state }) => state === "Ready").length;
  const note = pods ? "Based on requests or usage, whichever is higher" : "Based on current usage";
  return (
    <Card title="Node capacity" flush actions={<span className="card-note">{note}</span>}>
      <ul className="nodes">
        {capacities.length > 1 && (
          <li>
            <div>
              <Link href={listRoute(NODES)}>{`All ${COUNT.format(capacities.length)} nodes`}</Link>{" "}
              {ready < capacities.length && <Badge tone="warn">{`${capacities.length - ready} unavailable`}</Badge>}
            </div>
            <CapacityMeters {...totalCapacity(capacities)} showPods={pods !== undefined} />
          </li>
        )}
        {capacities.slice(0, NODES_SHOWN).map((node) => (
          <li key={node.name}>
            <div>
              <Link href={objectRoute(NODES, node)}>{node.name}</Link>{" "}
              {node.state !== "Ready" && (
                <Badge tone={node.state === "Cordoned" ? "warn" : "error"}>{node.state}</Badge>
              )}
            </div>
            <CapacityMeters {...node} showPods={pods !== undefined} />
          </li>
        ))}
      </ul>
    </Card>
  );
}

function CapacityMeters({
  allocatable,
  used,
  showPods,
}: Pick<NodeCapacity, "allocatable" | "used"> & { showPods: boolean }) {
  return RESOURCES.slice(0, showPods ? 3 : 2).map(([resource, title, unit]) => (
    <div key={resource} className="capacity">
      <span className="muted">{title}</span>
      <span>
        {unit.format(Math.max(0, allocatable[resource] - used[resource]))}{" "}
        <span className="muted">free of {unit.format(allocatable[resource])}</span>
      </span>
      <Meter ratio={used[resource] / allocatable[resource]} />
    </div>
  ));
}
