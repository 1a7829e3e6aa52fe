/** The scheduled backups of each server. */
import "./health.css";
import { BYTES } from "../charts/units";
import { Age, Badge, Card, DescriptionList, formatAge, SimpleTable } from "../components";
import { type BackupStatus, backupState, type Server } from "./servers";

const TONES = { Failing: "error", Overdue: "warn", Pending: "neutral", Current: "ok" } as const;

/** The Backups card. `now` is in Unix seconds. */
export function BackupsCard({ servers, now }: { servers: readonly Server[]; now: number }) {
  const names = (list: readonly Server[]) => list.map(({ name }) => name).join(", ");
  const unscheduled = names(servers.filter(({ status }) => status && !status.backups));
  const unknown = names(servers.filter(({ status }) => !status));
  return (
    <Card title="Backups">
      <div className="backups">
        {servers.map(
          ({ name, member, status }) =>
            status?.backups && (
              <Schedule key={member?.memberId ?? name} name={name} backups={status.backups} now={now} />
            ),
        )}
        {unscheduled && <p className="muted">No scheduled backups on {unscheduled}.</p>}
        {unknown && <p className="muted">The state of backups on {unknown} is unknown.</p>}
      </div>
    </Card>
  );
}

function Schedule({ name, backups, now }: { name: string; backups: BackupStatus; now: number }) {
  const { intervalSeconds, retention, destination, nextAttempt, lastFailure, recent } = backups;
  const state = backupState(backups, now);
  const next = nextAttempt && (nextAttempt > now ? `In ${formatAge((nextAttempt - now) * 1000)}` : "In progress");
  const failure = lastFailure && (
    <>
      <Ago time={lastFailure.time} />: {lastFailure.message}
    </>
  );
  return (
    <div className="backup-schedule">
      <div className="row">
        <h3>{name}</h3>
        <Badge tone={TONES[state]}>{state}</Badge>
      </div>
      <DescriptionList
        entries={[
          ["Schedule", `Every ${formatAge(intervalSeconds * 1000)}, retaining ${retention}`],
          ["Destination", <code key="">{destination}</code>],
          ["Last success", recent?.[0] ? <Ago key="" time={recent[0].time} /> : recent ? "None" : "Unknown"],
          ["Last failure", failure],
          ["Next attempt", next],
        ]}
      />
      {recent?.[0] && (
        <details>
          <summary>Recent backups</summary>
          <SimpleTable label={`Recent backups of ${name}`} head={["Archive", "Created", "Size"]}>
            {recent.map(({ name, time, bytes, complete }) => (
              <tr key={name}>
                <td>
                  <code>{name}</code> {!complete && <Badge tone="warn">Lacks image blobs</Badge>}
                </td>
                <td>
                  <Ago time={time} />
                </td>
                <td>{BYTES.format(bytes)}</td>
              </tr>
            ))}
          </SimpleTable>
        </details>
      )}
    </div>
  );
}

function Ago({ time }: { time: number }) {
  return (
    <>
      <Age time={new Date(time * 1000).toISOString()} /> ago
    </>
  );
}
