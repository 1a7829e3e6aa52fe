/** An application's pods, with links to their logs and terminals. */
import { Link } from "wouter";
import { objectRoute, PODS } from "../api/resources";
import { Age, Card, SimpleTable, Status, type Tone } from "../components";
import type { Pod } from "../diagnosis/objects";
import { isPodReady } from "../diagnosis/workloads";
import { isRunnerPod } from "../releases/types";
import { useShowMore } from "./ShowMore";

const PODS_STEP = 10;
const STARTING_STATES = /^(Pending|Running|ContainerCreating|PodInitializing|Compiling)$/;

/** Lists pods, with unready pods first. */
export function Pods({ title = "Pods", pods }: { title?: string; pods: readonly Pod[] }) {
  const [visible, more] = useShowMore(
    [...pods.filter((pod) => !isPodReady(pod)), ...pods.filter(isPodReady)],
    PODS_STEP,
  );
  if (pods.length === 0) return null;
  return (
    <Card title={title} flush>
      <SimpleTable label={title} head={["Name", "Status", "Restarts", "Node", "Age", "Open"]}>
        {visible.map((pod) => {
          const { metadata, spec, status } = pod;
          const [tone, state] = podState(pod);
          return (
            <tr key={metadata.uid}>
              <td>
                <Link href={objectRoute(PODS, metadata)}>{metadata.name}</Link>
              </td>
              <td>
                <Status tone={tone}>{state}</Status>
              </td>
              <td>{status?.containerStatuses?.reduce((sum, { restartCount }) => sum + restartCount, 0) ?? 0}</td>
              <td>{spec.nodeName ?? "–"}</td>
              <td>
                <Age time={metadata.creationTimestamp} />
              </td>
              <td className="pod-links">
                <Link href={objectRoute(PODS, metadata, "logs")}>Logs</Link>
                {!isRunnerPod(pod) && <Link href={objectRoute(PODS, metadata, "terminal")}>Terminal</Link>}
              </td>
            </tr>
          );
        })}
      </SimpleTable>
      {more}
    </Card>
  );
}

function podState(pod: Pod): [Tone, string] {
  const { phase = "Pending", reason, initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
  if (pod.metadata.deletionTimestamp) return ["neutral", "Terminating"];
  if (phase === "Succeeded") return ["neutral", "Completed"];
  if (isPodReady(pod)) return ["ok", "Ready"];
  const reasons = [...initContainerStatuses, ...containerStatuses].map(({ state }) =>
    state?.terminated?.exitCode ? state.terminated.reason : state?.waiting?.reason,
  );
  const state = reason ?? reasons.find(Boolean) ?? phase;
  return [STARTING_STATES.test(state) ? "info" : "error", state === "Running" ? "Not ready" : state];
}
