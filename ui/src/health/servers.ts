/** Combines the store's member list with the status that each server reports, and diagnoses the result. */
import type { Tone } from "../components/layout";

/** An entry of `GET /coracle/v1/members`. */
export interface Member {
  memberId: string;
  name: string;
  peerAddress: string;
  role: "leader" | "voter" | "learner";
  health: "healthy" | "unhealthy" | "unreachable";
  lag: number | null;
  problem: string | null;
}

/** A server's scheduled backups. Times are Unix seconds. */
export interface BackupStatus {
  intervalSeconds: number;
  retention: number;
  destination: string;
  nextAttempt?: number;
  lastFailure?: { time: number; message: string };
  /** Newest first. Undefined until the server has listed the destination. */
  recent?: { name: string; time: number; bytes: number; complete: boolean }[];
}

/** What a server reports about itself. */
export interface ServerStatus {
  name: string;
  memberId: string | null;
  version: string;
  datastoreAvailable: boolean;
  /** Expiry times in Unix seconds, by certificate name. */
  certificates: Record<string, number>;
  backups: BackupStatus | null;
  connectedNodes: string[];
}

/** An entry of `GET /coracle/v1/servers`. */
export type Report = ServerStatus | { address: string; error: string };

/** A server. `member` is missing with an external etcd, and `status` if the server did not respond. */
export interface Server {
  name: string;
  member?: Member;
  status?: ServerStatus;
}

/** A problem and its remedy. */
export interface Problem {
  tone: "warn" | "error";
  title: string;
  advice: string;
}

/** A member that is more log entries behind is not keeping up, as in `coracle doctor`. */
const LAG_MAX = 5000;
/** Certificates are renewed long before this, so one that expires sooner needs attention. */
const EXPIRY_WARNING_S = 30 * 86_400;
/** Added to twice the interval before a backup is overdue, to allow for its duration. */
const BACKUP_SLACK_S = 600;

/** Returns the servers in either list, sorted by name. */
export function mergeServers(members: readonly Member[], reports: readonly Report[]): Server[] {
  const statuses = reports.filter((report): report is ServerStatus => !("error" in report));
  const servers: Server[] = members.map((member) => {
    const status = statuses.find(({ memberId }) => memberId === member.memberId);
    return { name: status?.name || member.name || member.memberId, member, status };
  });
  for (const status of statuses) {
    if (!servers.some((server) => server.status === status)) servers.push({ name: status.name, status });
  }
  return servers.sort((a, b) => a.name.localeCompare(b.name));
}

/** A server's health in a few words. */
export function serverHealth({ member, status }: Server): { tone: Tone; label: string } {
  if (member?.health === "unreachable") return { tone: "error", label: "Unreachable" };
  if (member?.health === "unhealthy") return { tone: "error", label: "Unhealthy" };
  if (status?.datastoreAvailable === false) return { tone: "error", label: "Datastore unavailable" };
  if ((member?.lag ?? 0) > LAG_MAX) return { tone: "warn", label: "Catching up" };
  return { tone: "ok", label: "Healthy" };
}

/** Counts the voters of the embedded store. Undefined if its members are unknown. */
export function quorum(servers: readonly Server[]): { voters: number; reachable: number; needed: number } | undefined {
  const voters = servers.filter(({ member }) => member && member.role !== "learner");
  const reachable = voters.filter(({ member }) => member?.health !== "unreachable").length;
  if (voters.length === 0) return undefined;
  return { voters: voters.length, reachable, needed: Math.floor(voters.length / 2) + 1 };
}

/** The name and expiry time of the certificate that expires first. */
export function firstExpiry(status: ServerStatus): [name: string, time: number] | undefined {
  return Object.entries(status.certificates).sort(([, a], [, b]) => a - b)[0];
}

/** Whether a server's backups are current. `now` is in Unix seconds. */
export function backupState(backups: BackupStatus, now: number): "Failing" | "Overdue" | "Pending" | "Current" {
  const lastSuccess = backups.recent?.[0]?.time;
  if (backups.lastFailure && backups.lastFailure.time > (lastSuccess ?? 0)) return "Failing";
  if (lastSuccess === undefined) return "Pending";
  return now - lastSuccess > 2 * backups.intervalSeconds + BACKUP_SLACK_S ? "Overdue" : "Current";
}

/** Lists the problems of the servers and their backups, errors first. `now` is in Unix seconds. */
export function diagnoseServers(servers: readonly Server[], reports: readonly Report[], now: number): Problem[] {
  const problems = [
    diagnoseQuorum(servers),
    ...servers.flatMap((server) => [diagnoseStore(server), diagnoseExpiry(server, now), diagnoseBackups(server, now)]),
    ...reports.map((report) => diagnoseReport(report, servers)),
  ].filter((problem) => problem !== undefined);
  return problems.sort((a, b) => Number(b.tone === "error") - Number(a.tone === "error"));
}

function diagnoseQuorum(servers: readonly Server[]): Problem | undefined {
  const counts = quorum(servers);
  if (!counts || counts.reachable >= counts.needed) return undefined;
  return {
    tone: "error",
    title: `No quorum: ${counts.reachable} of ${counts.voters} servers are reachable`,
    advice:
      "Pods keep running, but the API rejects writes and most reads. Start the other servers. If they are permanently lost, use coracle server --cluster-reset.",
  };
}

function diagnoseStore({ name, member, status }: Server): Problem | undefined {
  if (member?.health === "unreachable") {
    const advice = `Start it, or remove it with coracle admin store member remove ${member.memberId}.`;
    return { tone: "error", title: `Server ${name} is unreachable at ${member.peerAddress}`, advice };
  }
  const advice = "Check that server's log, disk space and network.";
  if (member?.problem) return { tone: "error", title: `Server ${name} is unhealthy: ${member.problem}`, advice };
  if (status?.datastoreAvailable === false) {
    const cause = status.memberId === null ? "etcd is running" : "a majority of servers is running";
    const title = `Server ${name} cannot read from the datastore`;
    return { tone: "error", title, advice: `Check that ${cause} and reachable from this server.` };
  }
  if ((member?.lag ?? 0) > LAG_MAX) return { tone: "warn", title: `Server ${name} is catching up`, advice };
  return undefined;
}

function diagnoseExpiry({ name, status }: Server, now: number): Problem | undefined {
  const expiry = status && firstExpiry(status);
  if (!expiry || expiry[1] - now > EXPIRY_WARNING_S) return undefined;
  const [certificate, time] = expiry;
  return {
    tone: time <= now ? "error" : "warn",
    title: `Certificate ${certificate} of server ${name} ${time <= now ? "has expired" : "expires soon"}`,
    advice: /(^|-)ca$/.test(certificate)
      ? "Restart each server. If the CA is not renewed, rotate it with coracle admin pki rotate-ca."
      : "Automatic renewal has failed. Check that server's log and clock, and restart it.",
  };
}

function diagnoseBackups({ name, status }: Server, now: number): Problem | undefined {
  const backups = status?.backups;
  const state = backups && backupState(backups, now);
  if (state === "Failing") {
    return {
      tone: "error",
      title: `Backups of server ${name} are failing`,
      advice: backups?.lastFailure?.message ?? "",
    };
  }
  if (state !== "Overdue") return undefined;
  const advice = "Check that server's log and its connection to the backup destination.";
  return { tone: "warn", title: `The backup of server ${name} is overdue`, advice };
}

function diagnoseReport(report: Report, servers: readonly Server[]): Problem | undefined {
  if (!("error" in report)) return undefined;
  // The address does not identify a member, but the error needs no mention if only stopped members are silent.
  const silent = servers.filter(({ status }) => !status);
  if (silent.length > 0 && silent.every(({ member }) => member?.health === "unreachable")) return undefined;
  return { tone: "warn", title: `Failed to get the status of the server at ${report.address}`, advice: report.error };
}
