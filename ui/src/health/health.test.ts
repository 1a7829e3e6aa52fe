import { expect, test } from "vitest";
import type { Node } from "../diagnosis/objects";
import { describeDevices, diagnoseDevices } from "./devices";
import {
  type BackupStatus,
  backupState,
  diagnoseServers,
  type Member,
  mergeServers,
  type Report,
  type ServerStatus,
} from "./servers";

const NOW = 1_000_000;
const DAY = 86_400;

const member = (name: string, changes?: Partial<Member>): Member => ({
  memberId: `id-${name}`,
  name,
  peerAddress: `${name}:2380`,
  role: "voter",
  health: "healthy",
  lag: 0,
  problem: null,
  ...changes,
});
const status = (name: string, changes?: Partial<ServerStatus>): ServerStatus => ({
  name,
  memberId: `id-${name}`,
  version: "1",
  datastoreAvailable: true,
  certificates: { ca: NOW + 900 * DAY },
  backups: null,
  connectedNodes: [],
  ...changes,
});
const backups = (success?: number, failure?: number): BackupStatus => ({
  intervalSeconds: DAY,
  retention: 5,
  destination: "/backups",
  recent: success === undefined ? [] : [{ name: "a.tar", time: success, bytes: 1, complete: true }],
  lastFailure: failure === undefined ? undefined : { time: failure, message: "disk full" },
});
const down = { health: "unreachable", lag: null } as const;
const silent = { address: "b:6443", error: "timed out" };

test.each<[string, Member[], Report[], string[]]>([
  ["healthy", [member("a")], [status("a")], []],
  [
    "one server down",
    [member("a"), member("b", down), member("c")],
    [status("a"), silent, status("c")],
    ["Server b is unreachable at b:2380"],
  ],
  [
    "learners do not count toward the quorum",
    [member("a"), member("b", down), member("c", { role: "learner" })],
    [],
    ["No quorum: 1 of 2 servers are reachable", "Server b is unreachable at b:2380"],
  ],
  [
    "only the API of a server is silent",
    [member("a"), member("b")],
    [status("a"), silent],
    ["Failed to get the status of the server at b:6443"],
  ],
  [
    "external etcd",
    [],
    [silent, status("a", { memberId: null, datastoreAvailable: false })],
    ["Server a cannot read from the datastore", "Failed to get the status of the server at b:6443"],
  ],
  [
    "errors precede warnings",
    [member("a", { lag: 9000 }), member("b", { health: "unhealthy", problem: "disk full" })],
    [
      status("a", { certificates: { apiserver: NOW + 90 * DAY, ca: NOW + DAY }, backups: backups(NOW - 3 * DAY) }),
      status("b", { certificates: { peer: NOW }, backups: backups(undefined, NOW) }),
    ],
    [
      "Server b is unhealthy: disk full",
      "Certificate peer of server b has expired",
      "Backups of server b are failing",
      "Server a is catching up",
      "Certificate ca of server a expires soon",
      "The backup of server a is overdue",
    ],
  ],
])("diagnoses servers: %s", (_, members, reports, titles) => {
  expect(diagnoseServers(mergeServers(members, reports), reports, NOW).map(({ title }) => title)).toEqual(titles);
});

test.each([
  [backups(), "Pending"],
  [backups(NOW - DAY), "Current"],
  [backups(NOW - 10, NOW - 20), "Current"],
  [backups(NOW - 20, NOW - 10), "Failing"],
  [backups(NOW - 3 * DAY), "Overdue"],
])("determines the state of backups: %#", (backups, state) => {
  expect(backupState(backups, NOW)).toBe(state);
});

test("lists offline devices first, with their Leases and servers", () => {
  const node = (name: string, ready: string) => {
    const nodeInfo = { containerRuntimeVersion: "coracle://0.2.0" };
    return { metadata: { name }, status: { conditions: [{ type: "Ready", status: ready }], nodeInfo } } as Node;
  };
  const nodes = [node("a", "True"), node("b", "False"), node("d", "Unknown"), node("c", "Unknown")];
  const leases = [{ metadata: { name: "c", uid: "1", resourceVersion: "1" }, spec: { renewTime: "then" } }];
  const servers = mergeServers([], [status("one"), status("two", { connectedNodes: ["a"] })]);
  const devices = describeDevices(nodes, leases, servers);
  expect(devices).toEqual([
    { name: "c", state: "Offline", lastSeen: "then", version: "0.2.0", servers: [] },
    { name: "d", state: "Offline", version: "0.2.0", servers: [] },
    { name: "b", state: "Not ready", version: "0.2.0", servers: [] },
    { name: "a", state: "Online", version: "0.2.0", servers: ["two"] },
  ]);
  expect(diagnoseDevices(devices).map(({ title }) => title)).toEqual([
    "2 devices are offline",
    "Device b is not ready",
  ]);
});
