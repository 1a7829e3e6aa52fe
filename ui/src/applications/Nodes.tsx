/** The node capacity card. */
import { useMemo } from "react";
import { Link } from "wouter";
import { listRoute, NODES, objectRoute } from "../api/resources";
import { Meter } from "../charts/Chart";
import { USAGE } from "../charts/history";
import { BYTES, CORES, COUNT } from "../charts/units";
import type { Numbers } from "../charts/useHistory";
import { Badge, Card } from "../components";
import type { Node, Pod } from "../diagnosis/objects";
import { type Amounts, capacityOf, type NodeCapacity, totalOf } from "./capacity";

const NODES_SHOWN = 5;
const MEASURES = [
  ["cpu", "CPU", CORES],
  ["memory", "Memory", BYTES],
  ["pods", "Pods", COUNT],
] as const;

interface Props {
  nodes: readonly Node[];
  /** Pods in all namespaces. If omitted, capacity is based on usage only and ignores requests. */
  pods?: readonly Pod[];
  numbers: Numbers;
}

/** Shows the cluster total and the most utilized nodes. */
export function Nodes({ nodes, pods, numbers }: Props) {
  const capacities = useMemo(() => {
    const usage = new Map<string, Omit<Amounts, "pods">>();
    for (const { name, points } of numbers.history.select("node")) {
      usage.set(name, { cpu: points.at(-1)?.[USAGE.cores] ?? 0, memory: points.at(-1)?.[USAGE.bytes] ?? 0 });
    }
    return capacityOf(nodes, pods ?? [], usage);
  }, [nodes, pods, numbers]);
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
            <Room {...totalOf(capacities)} showPods={pods !== undefined} />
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
            <Room {...node} showPods={pods !== undefined} />
          </li>
        ))}
      </ul>
    </Card>
  );
}

function Room({ allocatable, taken, showPods }: Pick<NodeCapacity, "allocatable" | "taken"> & { showPods: boolean }) {
  return MEASURES.slice(0, showPods ? 3 : 2).map(([measure, title, unit]) => (
    <div key={measure} className="capacity">
      <span className="muted">{title}</span>
      <span>
        {unit.format(Math.max(0, allocatable[measure] - taken[measure]))}{" "}
        <span className="muted">free of {unit.format(allocatable[measure])}</span>
      </span>
      <Meter share={taken[measure] / allocatable[measure]} />
    </div>
  ));
}
