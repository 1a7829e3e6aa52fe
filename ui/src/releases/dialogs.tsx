/** Dialogs that change an application through the applications API. */
import { useState } from "react";
import { useLocation } from "wouter";
import { type ActionProps, ConfirmDialog } from "../actions/ConfirmDialog";
import { json, request } from "../api/client";
import { useAsync } from "../api/hooks";
import { Checkbox, ErrorNotice, Loading, Notice, Select, TextField } from "../components";
import { type Run, runRoute, runsPath } from "../runs/run";
import { justDeployed } from "../wasm/DropTarget";
import { type App, type AppId, appPath, changeApp, type Release, releaseStarted } from "./api";
import { SettingsFields } from "./SettingsFields";
import { fieldError, NO_EDITS, toParameters } from "./settings";

interface Props<T = App> {
  app: T;
  onClose: () => void;
}

/** Edits the settings. Some of them, such as hosts and scaling, start no release. */
export function SettingsDialog({ app, onClose }: Props) {
  const [edits, setEdits] = useState(NO_EDITS);
  const query = toParameters(edits);
  const run = () =>
    changeApp(app, { query }).then((changed) =>
      changed.release > app.release ? releaseStarted(changed) : `Updated ${app.name}.`,
    );
  return (
    <ConfirmDialog
      verb="Update"
      name={app.name}
      wide
      isDisabled={Object.keys(query).length === 0}
      run={run}
      onClose={onClose}
    >
      {(error) => <SettingsFields spec={app.options} edits={edits} onChange={setEdits} error={error} isExpanded />}
    </ConfirmDialog>
  );
}

/** Rolls back to a release that has served: `release`, or by default the previous one. */
export function RollbackReleaseDialog({ app, release, onClose }: Props<AppId> & { release?: number }) {
  const path = `${appPath(app)}/releases`;
  const { value, error, loading } = useAsync(path, (signal) => json<{ items: Release[] }>(path, { signal }));
  const earlier = value?.items.filter(({ state }) => state === "Retired") ?? [];
  const [selected, setSelected] = useState(release);
  const [restoreSecrets, setRestoreSecrets] = useState(false);
  const serving = value?.items.find(({ state }) => state === "Serving");
  // Returning to a release that differs only in its secrets would keep the current code.
  const previous = earlier.find((one) => !serving || !isSameCode(one, serving)) ?? earlier[0];
  const target = selected === undefined ? previous : earlier.find(({ number }) => number === selected);
  const query = { release: target?.number, restoreSecrets: restoreSecrets || undefined };
  const run = () => changeApp(app, { method: "POST", query }, "/rollback").then(releaseStarted);
  return (
    <ConfirmDialog verb="Roll back" name={app.name} isDisabled={!target} run={run} onClose={onClose}>
      <ErrorNotice error={error} action="list releases" />
      {loading && <Loading />}
      {value && !target && <p>No earlier release to roll back to.</p>}
      {target && (
        <>
          <Select
            label="To release"
            showLabel
            value={String(target.number)}
            onChange={(number) => setSelected(Number(number))}
            options={earlier.map(({ number, description }) => ({
              id: String(number),
              label: `${number} · ${description}`,
            }))}
          />
          <p>
            This restores the release's code and settings. Secrets, hosts, scaling, schedules, data and database
            migrations are not rolled back.
          </p>
          <Checkbox isSelected={restoreSecrets} onChange={setRestoreSecrets}>
            Also restore the release's secrets, including those that were rotated since
          </Checkbox>
        </>
      )}
    </ConfirmDialog>
  );
}

/** Whether two releases differ only in what a rollback keeps: secrets and the location of data. */
function isSameCode(one: Release, other: Release): boolean {
  const kept = ["secrets", "runtimeConfig", "volume", "volumeClaim", "hostPath", "keyValueStore"];
  const settings = ({ options }: Release) => Object.entries(options).filter(([field]) => !kept.includes(field));
  return one.image === other.image && JSON.stringify(settings(one)) === JSON.stringify(settings(other));
}

/** The rollback action of an App or its workload. */
export function RollbackAppDialog({ object, onClose }: ActionProps) {
  return <RollbackReleaseDialog app={object.metadata} onClose={onClose} />;
}

/** The scale action of an App or its workload. */
export function ScaleAppDialog({ object: { metadata }, onClose }: ActionProps) {
  const path = appPath(metadata);
  const { value: app, error } = useAsync(path, (signal) => json<App>(path, { signal }));
  const [input, setInput] = useState<string>();
  const replicas = input ?? String(app?.options.replicas ?? (app ? app.status.desiredReplicas || 1 : ""));
  const run = () => changeApp(metadata, { query: { replicas } }).then(() => `Scaled ${metadata.name} to ${replicas}.`);
  return (
    <ConfirmDialog verb="Scale" name={metadata.name} isDisabled={!replicas} run={run} onClose={onClose}>
      {(rejection) => (
        <>
          <TextField
            label="Replicas"
            type="number"
            autoFocus
            value={replicas}
            onChange={setInput}
            error={fieldError(rejection, "replicas")}
          />
          {app?.options.scaleToZero && <Notice tone="warn">A fixed number of replicas disables scale to zero.</Notice>}
          {app?.options.targetCpu && (
            <Notice tone="info">This is the minimum, because the application scales by CPU usage.</Notice>
          )}
          <ErrorNotice error={error} />
        </>
      )}
    </ConfirmDialog>
  );
}

/** The restart action of an App or its workload. */
export function RestartAppDialog({ object: { metadata }, onClose }: ActionProps) {
  const run = () => changeApp(metadata, { method: "POST" }, "/restart").then(() => `${metadata.name} is restarting.`);
  return (
    <ConfirmDialog verb="Restart" name={metadata.name} run={run} onClose={onClose}>
      <p>All pods will be replaced. This does not start a release.</p>
    </ConfirmDialog>
  );
}

/** Suspends an App. */
export function StopAppDialog({ object: { metadata }, onClose }: ActionProps) {
  const run = () => changeApp(metadata, { method: "POST" }, "/stop").then(() => `${metadata.name} is stopping.`);
  return (
    <ConfirmDialog verb="Stop" name={metadata.name} run={run} onClose={onClose}>
      <p>The pods and schedules will stop until you start the application. Its settings and data are retained.</p>
    </ConfirmDialog>
  );
}

/** Resumes a suspended App. */
export function StartAppDialog({ object: { metadata }, onClose }: ActionProps) {
  const run = () => changeApp(metadata, { method: "POST" }, "/start").then(() => `${metadata.name} is starting.`);
  return (
    <ConfirmDialog verb="Start" name={metadata.name} run={run} onClose={onClose}>
      <p>The pods and schedules will resume, and any pending release will be deployed.</p>
    </ConfirmDialog>
  );
}

/** Runs a job once, and shows that run. */
export function RunAppDialog({ object: { metadata }, onClose }: ActionProps) {
  const [, navigate] = useLocation();
  const run = async () => {
    const { name } = await json<Run>(runsPath(metadata), { method: "POST" });
    navigate(runRoute(metadata, name));
    return `Started run ${name}.`;
  };
  return (
    <ConfirmDialog verb="Run" name={metadata.name} run={run} onClose={onClose}>
      <p>The current release will run once. A run that fails is not retried.</p>
    </ConfirmDialog>
  );
}

/** The delete action of an App or its workload. */
export function DeleteAppDialog({ object: { metadata }, onClose }: ActionProps) {
  const [, navigate] = useLocation();
  const [deleteData, setDeleteData] = useState(false);
  const run = async () => {
    await request(appPath(metadata), { method: "DELETE", query: { deleteData: deleteData || undefined } });
    justDeployed.set(undefined);
    navigate("/");
    return `${metadata.name} is being deleted.`;
  };
  return (
    <ConfirmDialog verb="Delete" name={metadata.name} danger run={run} onClose={onClose}>
      <p>The application will be permanently deleted, along with its releases, pods and routes.</p>
      <Checkbox isSelected={deleteData} onChange={setDeleteData}>
        Also delete its volume and key-value data
      </Checkbox>
      {deleteData && (
        <p>
          No later application can reach this data. Only a cluster administrator can still recover volume backups for 30
          days, key-value data until the cluster backups that contain it are deleted (scheduled ones after 60 hours by
          default), a volume on an offline node until it reconnects, node-local stores until this name runs on their
          node again, and logs until newer ones displace them. Host directories and claims that the application did not
          create are not deleted.
        </p>
      )}
    </ConfirmDialog>
  );
}
