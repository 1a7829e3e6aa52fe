/** The list of servers, with the state of the quorum. */
import { COUNT, formatValue } from "../charts/units";
import { Badge, Card, SimpleTable, Status } from "../components";
import { firstExpiry, quorum, type Server, serverHealth } from "./servers";

const HEAD = ["Name", "Health", "Store role", "Lag", "Version", "Agents", "Next certificate expiry"];
const ROLES = { leader: "Leader", voter: "Voter", learner: "Learner" };

/** The Servers card. */
export function ServersCard({ servers }: { servers: readonly Server[] }) {
  return (
    <Card title="Servers" flush actions={<Quorum servers={servers} />}>
      <SimpleTable label="Servers" head={HEAD}>
        {servers.map((server, index) => (
          <Row key={server.member?.memberId ?? index} server={server} />
        ))}
      </SimpleTable>
    </Card>
  );
}

function Quorum({ servers }: { servers: readonly Server[] }) {
  const counts = quorum(servers);
  if (!counts) return null;
  const { voters, reachable, needed } = counts;
  return (
    <Badge tone={reachable < needed ? "error" : reachable < voters ? "warn" : "ok"}>
      {`${reachable < needed ? "No quorum" : "Quorum"}: ${reachable} of ${voters} reachable, ${needed} needed`}
    </Badge>
  );
}

function Row({ server }: { server: Server }) {
  const { name, member, status } = server;
  const { tone, label } = serverHealth(server);
  const expiry = status && firstExpiry(status);
  return (
    <tr>
      <td>{name}</td>
      <td>
        <Status tone={tone}>{label}</Status>
      </td>
      <td>{member ? ROLES[member.role] : "–"}</td>
      <td>{formatValue(COUNT, member?.lag)}</td>
      <td>{status?.version ?? "–"}</td>
      <td>{formatValue(COUNT, status?.connectedNodes.length)}</td>
      <td>
        {expiry ? new Date(expiry[1] * 1000).toISOString().slice(0, 10) : "–"}{" "}
        <span className="muted">{expiry?.[0]}</span>
      </td>
    </tr>
  );
}
