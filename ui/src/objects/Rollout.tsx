/** The progress of a DaemonSet's rollout on each node. */
import { Link } from "wouter";
import { NODES, objectRoute } from "../api/resources";
import type { KubeObject } from "../api/types";
import { usePolled } from "../api/usePolled";
import { useShowMore } from "../applications/ShowMore";
import { Card, ErrorNotice, formatCount, SimpleTable, Status } from "../components";

const NODES_STEP = 10;
const COUNTS = ["updated", "pending", "offline", "deferred", "failed"] as const;
const TONES = { Deferred: "warn", Failed: "error", Offline: "warn", Pending: "neutral", Updated: "ok" } as const;

/** The response of the rollout endpoint. */
interface RolloutStatus extends Record<(typeof COUNTS)[number], number> {
  nodes: { name: string; state: keyof typeof TONES; message: string }[];
}

/** The Rollout card. Failed nodes come first. */
export function Rollout({ daemonSet }: { daemonSet: KubeObject }) {
  const { namespace, name, generation } = daemonSet.metadata;
  const path = `/ui/api/namespaces/${namespace}/daemonsets/${name}/rollout`;
  const { value, error } = usePolled<RolloutStatus>(path, String(generation));
  const [visible, more] = useShowMore(value?.nodes ?? [], NODES_STEP);
  const states = COUNTS.filter((state) => state !== "deferred" || value?.deferred);
  const counts = value && states.map((state) => `${formatCount(value[state])} ${state}`).join(", ");
  return (
    <Card title="Rollout" flush={!error} actions={<span className="card-note">{counts}</span>}>
      <ErrorNotice error={error} action="get this rollout" />
      <SimpleTable label="Rollout" head={["Node", "State", "Message"]}>
        {visible.map((node) => (
          <tr key={node.name}>
            <td>
              <Link href={objectRoute(NODES, node)}>{node.name}</Link>
            </td>
            <td>
              <Status tone={TONES[node.state]}>{node.state}</Status>
            </td>
            <td className="prose muted">{node.message}</td>
          </tr>
        ))}
      </SimpleTable>
      {more}
    </Card>
  );
}
