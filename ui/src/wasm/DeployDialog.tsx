/** The deploy dialog: shows a module's capabilities and offers the same options as `coracle deploy`. */
import { type FormEvent, useState } from "react";
import { useLocation } from "wouter";
import { json } from "../api/client";
import { useAction, useAsync } from "../api/hooks";
import { APPS } from "../api/resources";
import { applicationKey, applicationRoute } from "../applications/application";
import { BYTES } from "../charts/units";
import { Button, Checkbox, Dialog, ErrorNotice, Loading, Notice, TextField } from "../components";
import { type AppId, changeApp, findApp, useAppsOmitted } from "../releases/api";
import { SettingsFields } from "../releases/SettingsFields";
import { fieldError, NO_EDITS, nameFromFile, toParameters } from "../releases/settings";
import { useNamespace } from "../session/namespace";
import { Capabilities } from "./Capabilities";
import { justDeployed } from "./DropTarget";
import { describeModule, type Module } from "./module";

/** The first bytes of every module and component. */
const MAGIC = "\0asm";

interface Props {
  file: File;
  target?: AppId;
  onClose: () => void;
}

/** Deploys a module or an archive, then navigates to its application page. Existing settings are retained. */
export default function DeployDialog(props: Props) {
  if (!useAppsOmitted()) return <DeployForm {...props} />;
  return (
    <Dialog title={`Deploy ${props.file.name}`} onClose={props.onClose}>
      <Notice tone="info" title="This cluster does not serve the applications API.">
        To run the module, push it with <code>coracle image push</code> and create a workload with the image.
      </Notice>
    </Dialog>
  );
}

function DeployForm({ file, target, onClose }: Props) {
  const selectedNamespace = useNamespace() || "default";
  const { name, namespace = selectedNamespace }: AppId = target ?? { name: nameFromFile(file.name) };
  const [, navigate] = useLocation();
  const [id, setId] = useState({ name, namespace });
  const [edits, setEdits] = useState(NO_EDITS);
  const { value: module, error, loading } = useAsync(namespace, (signal) => inspect(file, namespace, name, signal));
  const action = useAction();
  const isComplete = id.name !== "" && id.namespace !== "";
  const existing = useAsync(isComplete ? JSON.stringify(id) : undefined, (signal) => findApp(id, signal)).value;
  // The name of a file, such as app.wasm, does not show that it is the code of an existing application.
  const [isChosen, setChosen] = useState(target !== undefined);
  const isReady = isComplete && (isChosen || !existing);
  const idField = (field: keyof AppId) => ({
    value: id[field],
    error: fieldError(action.error, field),
    onChange: (value: string) => {
      setId({ ...id, [field]: value });
      setChosen(false);
      // The user has not seen the other application's settings, so the edits must not remove any of them.
      setEdits({ ...edits, before: {} });
    },
  });
  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (!isReady || action.pending) return;
    void action.run(async () => {
      const headers = isChosen ? undefined : { "If-None-Match": "*" };
      const { release } = await changeApp(id, { body: file, query: toParameters(edits), headers });
      const application = { ...id, kind: APPS.kind };
      justDeployed.set({ key: applicationKey(application), release });
      onClose();
      navigate(applicationRoute(application));
    });
  };
  // Keep the form after a 403, because the user may have permission in another namespace.
  const isFatalError = error !== undefined && error.code !== 403;
  const hasType = Boolean(edits.after.type ?? existing?.options.type);
  return (
    <Dialog title={`Deploy ${file.name}`} onClose={onClose} wide={!isFatalError}>
      <ErrorNotice error={error} action={`push modules in ${namespace}`} />
      {!isFatalError && (
        <form className="stack" onSubmit={submit} noValidate>
          {module && !module.canServe && !module.problem && !hasType && (
            <Notice tone="info" title="This module will run as a worker.">
              It has no HTTP handler and does not use sockets. If it runs to completion, set the type to Job.
            </Notice>
          )}
          <div className="deploy">
            <div className="stack">
              <div className="field-pair">
                <TextField label="Name" autoFocus {...idField("name")} />
                <TextField label="Namespace" {...idField("namespace")} />
              </div>
              <SettingsFields spec={existing?.options} edits={edits} onChange={setEdits} error={action.error} />
            </div>
            <section className="deploy-module" aria-label="Module details">
              {loading && <Loading />}
              {module && (
                <>
                  <h3>Capabilities</h3>
                  <p className="module-summary muted">{`${describeModule(module)} · ${BYTES.format(module.bytes)}`}</p>
                  <Capabilities module={module} />
                </>
              )}
            </section>
          </div>
          {existing && (
            <Checkbox isSelected={isChosen} onChange={setChosen}>
              {`Update the existing ${id.name} application. The new code gets its settings, secrets and data.`}
            </Checkbox>
          )}
          <ErrorNotice error={action.error} action={`deploy in ${id.namespace}`} />
          <div className="dialog-actions">
            <Button onPress={onClose}>Cancel</Button>
            <Button variant="primary" type="submit" isDisabled={!isReady} isPending={action.pending}>
              Deploy
            </Button>
          </div>
        </form>
      )}
    </Dialog>
  );
}

/** Describes a module without storing it. An archive is checked only when it is deployed. */
async function inspect(file: File, namespace: string, name: string, signal: AbortSignal): Promise<Module | undefined> {
  if (/\.(tar|tar\.gz|tgz)$/i.test(file.name)) return undefined;
  if ((await file.slice(0, MAGIC.length).text()) !== MAGIC)
    throw new Error(`${file.name} is not a WebAssembly module.`);
  const path = `/coracle/v1/namespaces/${encodeURIComponent(namespace)}/modules/${name || "module"}/inspect`;
  return json<Module>(path, { method: "POST", body: file, signal });
}
