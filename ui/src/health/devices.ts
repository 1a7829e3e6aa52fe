/** Describes nodes as devices: whether they are online, when they were last seen and where they are connected. */
import type { Lease } from "kubernetes-types/coordination/v1";
import type { Stored } from "../api/types";
import type { Node } from "../diagnosis/objects";
import type { Problem, Server } from "./servers";

/** The states in the order of the list, which shows problems first. */
const STATES = ["Offline", "Not ready", "Online"] as const;

/** A row of the device list. */
export interface Device {
  name: string;
  state: (typeof STATES)[number];
  /** The last renewal of the node's Lease (RFC 3339). */
  lastSeen?: string;
  version?: string;
  /** The servers that receive the agent's heartbeats. There are two while it switches servers. */
  servers: string[];
}

/** Returns a device for each node, sorted by state and name. */
export function describeDevices(
  nodes: readonly Node[],
  leases: readonly Stored<Lease>[],
  servers: readonly Server[],
): Device[] {
  const renewals = new Map(leases.map(({ metadata, spec }) => [metadata.name, spec?.renewTime]));
  const connections = servers.map(({ name, status }) => ({ name, nodes: new Set(status?.connectedNodes) }));
  const devices = nodes.map(({ metadata: { name }, status }): Device => {
    const ready = status?.conditions?.find(({ type }) => type === "Ready")?.status;
    return {
      name,
      state: ready === "True" ? "Online" : ready === "False" ? "Not ready" : "Offline",
      lastSeen: renewals.get(name),
      version: status?.nodeInfo?.containerRuntimeVersion.replace(/^coracle:\/\//, ""),
      servers: connections.filter(({ nodes }) => nodes.has(name)).map((server) => server.name),
    };
  });
  return devices.sort((a, b) => STATES.indexOf(a.state) - STATES.indexOf(b.state) || (a.name < b.name ? -1 : 1));
}

/** Returns one problem for all offline devices, and one for all that are not ready. */
export function diagnoseDevices(devices: readonly Device[]): Problem[] {
  const advice = {
    Offline: "Check that the agent is running and can reach a server.",
    "Not ready": "Open the node to see its conditions, or run coracle doctor on the device.",
  };
  return Object.entries(advice).flatMap(([state, advice]): Problem[] => {
    const [first, ...others] = devices.filter((device) => device.state === state);
    const subject = others.length > 0 ? `${others.length + 1} devices are` : `Device ${first?.name} is`;
    return first ? [{ tone: "warn", title: `${subject} ${state.toLowerCase()}`, advice }] : [];
  });
}
