/** The list of devices. */
import { Link } from "wouter";
import { NODES, objectRoute } from "../api/resources";
import { useShowMore } from "../applications/ShowMore";
import { Age, Card, EmptyState, formatCount, SimpleTable, Status } from "../components";
import type { Device } from "./devices";

const DEVICES_STEP = 25;
const TONES = { Offline: "error", "Not ready": "warn", Online: "ok" } as const;

/** The Devices card. */
export function DevicesCard({ devices }: { devices: readonly Device[] }) {
  const [visible, more] = useShowMore(devices, DEVICES_STEP);
  if (devices.length === 0) {
    return (
      <Card title="Devices">
        <EmptyState title="No devices">
          Run <code>coracle join-token create --device</code> on a server to add one. For a trusted machine that may run
          any pod, use <code>--agent</code> instead.
        </EmptyState>
      </Card>
    );
  }
  const online = devices.filter(({ state }) => state !== "Offline").length;
  const note = <span className="card-note">{`${formatCount(online)} of ${formatCount(devices.length)} online`}</span>;
  return (
    <Card title="Devices" flush actions={note}>
      <SimpleTable label="Devices" head={["Name", "State", "Last seen", "Version", "Connected to"]}>
        {visible.map((device) => (
          <tr key={device.name}>
            <td>
              <Link href={objectRoute(NODES, device)}>{device.name}</Link>
            </td>
            <td>
              <Status tone={TONES[device.state]}>{device.state}</Status>
            </td>
            <td>
              <Age time={device.lastSeen} />
              {device.lastSeen && " ago"}
            </td>
            <td>{device.version || "–"}</td>
            <td>{device.servers.join(", ") || "–"}</td>
          </tr>
        ))}
      </SimpleTable>
      {more}
    </Card>
  );
}
