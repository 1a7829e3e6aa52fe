/** The health page. Each section loads independently, so that one failure or missing permission hides little. */
import type { Lease } from "kubernetes-types/coordination/v1";
import { useMemo } from "react";
import { useList } from "../api/hooks";
import { builtIn, NODES } from "../api/resources";
import { usePolled } from "../api/usePolled";
import { Badge, ErrorNotice, Loading, Notice, Page } from "../components";
import type { Node } from "../diagnosis/objects";
import { BackupsCard } from "./BackupsCard";
import { DevicesCard } from "./DevicesCard";
import { describeDevices, diagnoseDevices } from "./devices";
import { ServersCard } from "./ServersCard";
import { diagnoseServers, type Member, mergeServers, type Problem, type Report } from "./servers";

const LEASES = builtIn("coordination.k8s.io", "leases", "Lease");

/** The route `/health`. */
export default function HealthPage() {
  const members = usePolled<{ members: Member[] }>("/coracle/v1/members");
  const reports = usePolled<{ servers: Report[] }>("/coracle/v1/servers");
  const nodes = useList<Node>(NODES);
  const leases = useList<Lease>(LEASES, { namespace: "kube-node-lease" });
  const servers = useMemo(
    () => mergeServers(members.value?.members ?? [], reports.value?.servers ?? []),
    [members.value, reports.value],
  );
  const devices = useMemo(() => describeDevices(nodes.items, leases.items, servers), [nodes, leases, servers]);
  const now = Date.now() / 1000;
  const problems = [...diagnoseServers(servers, reports.value?.servers ?? [], now), ...diagnoseDevices(devices)];
  // An external etcd has no member list.
  const membersError = members.error?.code === 404 ? undefined : members.error;
  const isLoading = [members, reports].some(({ value, error }) => !value && !error);
  const isComplete = !isLoading && !nodes.loading && !membersError && !reports.error && !nodes.error;
  return (
    <Page title="Cluster health" status={<Summary problems={problems} isComplete={isComplete} />}>
      {problems.map(({ tone, title, advice }) => (
        <Notice key={title} tone={tone} title={title}>
          {advice}
        </Notice>
      ))}
      <ErrorNotice error={reports.error} action="view servers and backups" />
      {membersError?.code !== reports.error?.code && <ErrorNotice error={membersError} action="view store members" />}
      {[members, reports].some(({ value, error }) => value && error) && (
        <Notice tone="warn">Showing the last known state of the servers.</Notice>
      )}
      {servers.length > 0 ? <ServersCard servers={servers} /> : isLoading && <Loading />}
      {reports.value && <BackupsCard servers={servers} now={now} />}
      <ErrorNotice error={nodes.error} action="list nodes" />
      {!nodes.error && <ErrorNotice error={leases.error} action="see when devices were last seen" />}
      {(devices.length > 0 || !(nodes.loading || nodes.error)) && <DevicesCard devices={devices} />}
    </Page>
  );
}

/** Claims that there are no problems only if everything could be checked. */
function Summary({ problems, isComplete }: { problems: readonly Problem[]; isComplete: boolean }) {
  const [worst] = problems;
  if (!worst) return isComplete && <Badge tone="ok">No problems</Badge>;
  return <Badge tone={worst.tone}>{problems.length === 1 ? "1 problem" : `${problems.length} problems`}</Badge>;
}
