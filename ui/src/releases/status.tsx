/** The parts of the application page that show an App's status. */
import { Ago, Card, DescriptionList, formatCount, SimpleTable, Status } from "../components";
import type { Condition } from "../diagnosis/objects";
import { RUN_TONES } from "../runs/run";
import { scheduleText } from "./settings";
import type { AppStatus, Crash, RunSummary } from "./types";

const NODE_STATES = ["updated", "pending", "offline", "deferred", "failed"] as const;
const RESTORE_PHASES = {
  Filling: { tone: "info", text: "Copying the data" },
  Switching: { tone: "info", text: "Switching to the restored volume" },
  Completed: { tone: "ok", text: "Completed" },
  Failed: { tone: "error", text: "Failed" },
} as const;

/** Shows the type, the node counts, crashes, the last run and the state of the volume. */
export function StatusCard({ status }: { status: AppStatus }) {
  const { type, nodes, restarts, lastCrash, lastRun, volumeClaim, lastBackup, restore } = status;
  const isJob = type === "Job";
  const phase = restore && RESTORE_PHASES[restore.phase];
  const progress = phase && (
    <>
      <Status tone={phase.tone}>{phase.text}</Status>
      <div className="muted">{`Volume ${restore.volume} on ${restore.node}`}</div>
    </>
  );
  return (
    <Card title="Status">
      <div className="wrapped">
        <DescriptionList
          entries={[
            ["Type", type],
            [
              "Nodes",
              nodes &&
                NODE_STATES.filter((state) => state !== "deferred" || nodes.deferred)
                  .map((state) => `${formatCount(nodes[state])} ${state}`)
                  .join(", "),
            ],
            ["Restarts", !isJob && restarts],
            ["Last crash", lastCrash && <CrashSummary key="crash" crash={lastCrash} />],
            ["Last run", isJob && <RunResult key="run" run={lastRun} />],
            ["Volume claim", volumeClaim],
            ["Last backup", volumeClaim && (lastBackup ? <Ago key="backup" time={lastBackup} /> : "Never")],
            ["Restore", progress],
          ]}
        />
      </div>
    </Card>
  );
}

/** Shows whether each host is routed and has a certificate. Renders nothing for a worker or a job. */
export function HostsCard({ status: { hosts } }: { status: AppStatus }) {
  if (!hosts) return null;
  return (
    <Card title="Hosts" flush>
      <SimpleTable label="Hosts" head={["Host", "Route", "Certificate"]}>
        {hosts.map(({ name, conditions }) => (
          <tr key={name}>
            <td>{name}</td>
            {["Routed", "CertificateReady"].map((type) => (
              <td key={type}>
                <HostCondition condition={conditions.find((condition) => condition.type === type)} />
              </td>
            ))}
          </tr>
        ))}
      </SimpleTable>
    </Card>
  );
}

/** Shows the result of each schedule. Renders nothing if there are none. */
export function SchedulesCard({ status: { schedules } }: { status: AppStatus }) {
  if (!schedules) return null;
  return (
    <Card title="Schedules" flush>
      <SimpleTable label="Schedules" head={["Schedule (UTC)", "Last run"]}>
        {schedules.map((schedule) => (
          <tr key={scheduleText(schedule)}>
            <td className="mono">{scheduleText(schedule)}</td>
            <td>
              <RunResult run={schedule.lastRun} />
            </td>
          </tr>
        ))}
      </SimpleTable>
    </Card>
  );
}

function HostCondition({ condition }: { condition?: Condition }) {
  if (!condition) return <span className="muted">–</span>;
  const { status, reason, message } = condition;
  const isInProgress = status === "Unknown" || reason === "Issuing";
  return (
    <>
      <Status tone={status === "True" ? "ok" : isInProgress ? "info" : "error"}>{reason}</Status>
      {message && <div className="muted wrapped">{message}</div>}
    </>
  );
}

function CrashSummary({ crash: { time, pod, release, exitCode, reason, message } }: { crash: Crash }) {
  return (
    <>
      {`Exit code ${exitCode}${reason ? ` (${reason})` : ""}, `}
      <Ago time={time} />
      <div className="muted">{`Pod ${pod}${release ? `, release ${release}` : ""}`}</div>
      {message && <div className="muted">{message}</div>}
    </>
  );
}

function RunResult({ run }: { run?: RunSummary }) {
  if (!run) return <span className="muted">Never</span>;
  return (
    <>
      <div className="row">
        <Status tone={RUN_TONES[run.result]}>{run.result}</Status>
        <span className="muted">
          started <Ago time={run.startedAt} />
        </span>
      </div>
      <div className="muted">{run.job}</div>
      {run.message && <div className="muted wrapped">{run.message}</div>}
    </>
  );
}
