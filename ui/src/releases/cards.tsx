/** The parts of the application page that come from the applications API. */
import { useState } from "react";
import { Link } from "wouter";
import { useCan } from "../api/access";
import { request } from "../api/client";
import { useAsync } from "../api/hooks";
import { APPS } from "../api/resources";
import { usePolled } from "../api/usePolled";
import { applicationRoute } from "../applications/application";
import {
  Age,
  Button,
  Card,
  Deadline,
  DescriptionList,
  ErrorNotice,
  Notice,
  SimpleTable,
  Status,
  useThrottled,
} from "../components";
import { toSentence } from "../diagnosis/finding";
import { useStore } from "../store";
import { chooseCode } from "../wasm/DropTarget";
import { type App, appPath, lastChange, type Release } from "./api";
import { RollbackReleaseDialog, SettingsDialog } from "./dialogs";
import { PasswordDialog } from "./PasswordDialog";
import { SecretsDialog } from "./SecretsDialog";
import { FIELDS, fieldText, SETTINGS } from "./settings";
import { type AppObject, PREVIEW_LABEL } from "./types";

const LOG_LINES_PER_POD = 200;
/** A job can finish many runs per second. They reload the logs at most this often. */
const RUN_LOGS_REFRESH_MS = 5000;
const EDITORS = { settings: SettingsDialog, secrets: SecretsDialog, password: PasswordDialog };
const TONES = { Pending: "info", Serving: "ok", Retired: "neutral", Failed: "error", Superseded: "neutral" } as const;

const useCanChange = ({ namespace, name }: App) => useCan("patch", APPS, { namespace, name });
/** Changes whenever a rollout advances. */
const progress = (app: App) => `${app.release} ${app.servingRelease} ${app.state}`;

/** Shows which application a preview was copied from, and when it expires. */
export function PreviewNotice({ app: { metadata, spec } }: { app: AppObject }) {
  const original = metadata.labels?.[PREVIEW_LABEL];
  if (!spec?.expiresAt) return null;
  return (
    <Notice tone="info">
      This is a preview
      {original && (
        <>
          {" of "}
          <Link href={applicationRoute({ namespace: metadata.namespace, kind: APPS.kind, name: original })}>
            {original}
          </Link>
        </>
      )}
      . It expires <Deadline time={spec.expiresAt} />, and is then deleted with its data.
    </Notice>
  );
}

/** Explains why the latest release is not serving. If it has failed and none is, the problem list does so. */
export function ReleaseNotice({ app: { state, status } }: { app: App }) {
  const released = status.conditions?.find(({ type }) => type === "Released");
  const isFailed = released?.status === "False";
  if (!released || released.status === "True" || (isFailed && !status.servingRelease)) return null;

  const isStopped = state === "Stopped";
  const subject = status.release ? `Release ${status.release}` : "The next release";
  const outcome = isFailed ? "failed" : isStopped || !status.release ? "is pending" : "is being deployed";
  const serving = status.servingRelease && !isStopped ? ` Release ${status.servingRelease} is still serving.` : "";
  return (
    <Notice tone={isFailed ? "error" : "info"} title={`${subject} ${outcome}.${serving}`}>
      {released.message}
    </Notice>
  );
}

/** Shows the warnings of the latest change, if that change was to this application. */
export function Warnings({ app }: { app: App }) {
  const change = useStore(lastChange);
  if (change?.path !== appPath(app)) return null;
  return change.warnings.map((warning) => (
    <Notice key={warning} tone="warn">
      {toSentence(warning)}
    </Notice>
  ));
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

/** Shows the settings and the names of the secrets. */
export function SettingsCard({ app }: { app: App }) {
  const canChange = useCanChange(app);
  const [open, setOpen] = useState<keyof typeof EDITORS>();
  const Editor = EDITORS[open ?? "settings"];
  const entries = FIELDS.map((field): [string, string] => [SETTINGS[field].label, fieldText(app.options, field)]);
  const actions = canChange && (
    <div className="row">
      <Button onPress={() => setOpen("settings")}>Edit settings</Button>
      <Button onPress={() => setOpen("secrets")}>Edit secrets</Button>
      <Button onPress={() => setOpen("password")}>Set password</Button>
    </div>
  );
  return (
    <Card title="Settings" actions={actions}>
      <div className="wrapped">
        <DescriptionList entries={[...entries, ["Secrets", app.status.secretNames?.join(", ")]]} />
      </div>
      {open && <Editor app={app} onClose={() => setOpen(undefined)} />}
    </Card>
  );
}

/** Shows recent logs, including those retained from pods that no longer exist. */
export function LogsCard({ app }: { app: App }) {
  const [refreshes, setRefreshes] = useState(0);
  const { lastRun, restarts } = app.status;
  const run = useThrottled(`${lastRun?.job} ${lastRun?.result}`, RUN_LOGS_REFRESH_MS);
  const version = `${progress(app)} ${restarts} ${run} ${refreshes}`;
  const { value, error, loading } = useAsync(version, async (signal) =>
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
