/** The parts of the application page that come from the applications API. */
import { useState } from "react";
import { useCan } from "../api/access";
import { request } from "../api/client";
import { useAsync } from "../api/hooks";
import { DEPLOYMENTS } from "../api/resources";
import { usePolled } from "../api/usePolled";
import { Age, Button, Card, DescriptionList, ErrorNotice, Notice, SimpleTable, Status } from "../components";
import { chooseCode } from "../wasm/DropTarget";
import { type App, appPath, type Release } from "./api";
import { RollbackReleaseDialog, SecretsDialog, SettingsDialog } from "./dialogs";
import { FIELDS, fieldText, type Option } from "./settings";

const LOG_LINES_PER_POD = 200;
const TONES = { Pending: "info", Serving: "ok", Retired: "neutral", Failed: "error", Superseded: "neutral" } as const;

const useCanChange = ({ namespace, name }: App) => useCan("patch", DEPLOYMENTS, { namespace, name });
/** Changes whenever a rollout advances. */
const progress = (app: App) => `${app.release} ${app.servingRelease} ${app.state}`;

/** Explains why the latest release is not serving. */
export function ReleaseNotice({ app: { state, release, servingRelease, message } }: { app: App }) {
  if (release === (servingRelease ?? 0)) return null;
  const serving = servingRelease ? ` Release ${servingRelease} is still serving.` : "";
  const isFailed = state === "Failed";
  return (
    <Notice
      tone={isFailed ? "error" : "info"}
      title={`Release ${release} ${isFailed ? "failed" : "is being deployed"}.${serving}`}
    >
      {message}
    </Notice>
  );
}

/** Lists the retained releases, newest first. */
export function ReleasesCard({ app }: { app: App }) {
  const { value, error } = usePolled<{ items: Release[] }>(`${appPath(app)}/releases`, progress(app));
  const canChange = useCanChange(app);
  const [target, setTarget] = useState<number>();
  return (
    <Card
      title="Releases"
      flush
      actions={canChange && <Button onPress={() => chooseCode(app)}>Upload new code</Button>}
    >
      <ErrorNotice error={error} action="list releases" />
      <SimpleTable label="Releases" head={["Release", "State", "Description", "Author", "Age", "Actions"]}>
        {value?.items.map(({ number, state, message, image, description, author, createdAt }) => (
          <tr key={number}>
            <td title={image}>{number}</td>
            <td>
              <Status tone={TONES[state]}>{state}</Status>
            </td>
            <td>
              {description}
              {message && <div className="muted wrapped">{message}</div>}
            </td>
            <td>{author}</td>
            <td>
              <Age time={createdAt} />
            </td>
            <td>
              {canChange && state === "Retired" && (
                <Button onPress={() => setTarget(number)}>{`Roll back to ${number}`}</Button>
              )}
            </td>
          </tr>
        ))}
      </SimpleTable>
      {target && <RollbackReleaseDialog app={app} release={target} onClose={() => setTarget(undefined)} />}
    </Card>
  );
}

/** Shows the settings and the last backup. */
export function SettingsCard({ app }: { app: App }) {
  const canChange = useCanChange(app);
  const [open, setOpen] = useState<"settings" | "secrets">();
  const Editor = open === "secrets" ? SecretsDialog : SettingsDialog;
  const options = { ...app.options, host: app.hosts };
  const entries = (Object.keys(FIELDS) as Option[]).map((it): [string, string] => [
    FIELDS[it][0],
    fieldText(options, it),
  ]);
  const backup = app.lastBackup ? (
    <>
      <Age time={app.lastBackup} /> ago
    </>
  ) : (
    "Never"
  );
  const actions = canChange && (
    <div className="row">
      <Button onPress={() => setOpen("settings")}>Edit settings</Button>
      <Button onPress={() => setOpen("secrets")}>Edit secrets</Button>
    </div>
  );
  return (
    <Card title="Settings" actions={actions}>
      <div className="wrapped">
        <DescriptionList
          entries={[
            ...entries,
            ["Secrets", app.secretNames?.join(", ")],
            ["Volume claim", app.volumeClaim],
            ["Last backup", app.volumeClaim && backup],
          ]}
        />
      </div>
      {open && <Editor app={app} onClose={() => setOpen(undefined)} />}
    </Card>
  );
}

/** Shows recent logs, including those retained from pods that no longer exist. */
export function LogsCard({ app }: { app: App }) {
  const [refreshes, setRefreshes] = useState(0);
  const { value, error, loading } = useAsync(`${progress(app)} ${refreshes}`, async (signal) =>
    (await request(`${appPath(app)}/logs`, { query: { tailLines: LOG_LINES_PER_POD }, signal })).text(),
  );
  const refresh = (
    <Button isPending={loading} onPress={() => setRefreshes(refreshes + 1)}>
      Refresh
    </Button>
  );
  return (
    <Card title="Recent logs" actions={refresh}>
      <ErrorNotice error={error} action="read logs" />
      {value === "" && <p className="muted">No logs yet.</p>}
      {value && (
        <pre className="recent-logs wrapped" tabIndex={0}>
          {value}
        </pre>
      )}
    </Card>
  );
}
