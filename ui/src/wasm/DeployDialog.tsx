/** The deploy dialog: shows a module's capabilities and offers the same options as `coracle run`. */
import { type FormEvent, useState } from "react";
import { useLocation } from "wouter";
import { useAction, useAsync, useMetadata } from "../api/hooks";
import { DEPLOYMENTS } from "../api/resources";
import { applicationKey, applicationRoute } from "../applications/application";
import { BYTES } from "../charts/units";
import { Button, Dialog, ErrorNotice, Loading, Notice, Select, TextField } from "../components";
import { useNamespace } from "../session/namespace";
import { Capabilities } from "./Capabilities";
import { justDeployed } from "./DropTarget";
import { deploy, inspect } from "./deploy";
import { canServe, describeModule } from "./module";
import { MANAGED_BY, nameFromFile, type Settings, validateSettings } from "./settings";

const ISSUERS = [
  { id: "", label: "None (self-signed certificate)" },
  { id: "cluster", label: "Cluster (.localhost, .test)" },
  { id: "acme", label: "ACME" },
];
const DEFAULTS = { hosts: "", port: "", environment: "", args: "", replicas: "", idleTime: "", issuer: "" };

/** Deploys a module, then navigates to its application page. */
export default function DeployDialog({ file, onClose }: { file: File; onClose: () => void }) {
  const namespace = useNamespace() || "default";
  const [, navigate] = useLocation();
  const [settings, setSettings] = useState<Settings>({ ...DEFAULTS, name: nameFromFile(file.name), namespace });
  const { value: module, error, loading } = useAsync(namespace, (signal) => inspect(file, namespace, signal));
  const action = useAction();
  const isValid = !Object.values(validateSettings(settings)).some(Boolean);
  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (!isValid || action.pending) return;
    void action.run(async () => {
      const generation = await deploy(file, settings);
      const application = { ...settings, kind: DEPLOYMENTS.kind };
      justDeployed.set({ key: applicationKey(application), generation });
      onClose();
      navigate(applicationRoute(application));
    });
  };
  // Keep the form after a 403, because the user may have permission in another namespace.
  const isFatalError = error !== undefined && error.code !== 403;
  return (
    <Dialog title={`Deploy ${file.name}`} onClose={onClose} wide={!isFatalError}>
      <ErrorNotice error={error} action={`push modules in ${namespace}`} />
      {!isFatalError && (
        <form className="stack" onSubmit={submit} noValidate>
          {module && !canServe(module) && (
            <Notice tone="warn" title="This module cannot serve requests.">
              It has no HTTP handler and does not use sockets. To run it as a Job, use <code>coracle image push</code>{" "}
              followed by <code>kubectl create job</code>.
            </Notice>
          )}
          <div className="deploy">
            <Fields settings={settings} onChange={setSettings} />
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
          {isValid && !action.pending && <ReplaceNotice settings={settings} />}
          <ErrorNotice error={action.error} action={`deploy in ${settings.namespace}`} />
          <div className="dialog-actions">
            <Button onPress={onClose}>Cancel</Button>
            <Button variant="primary" type="submit" isDisabled={!isValid} isPending={action.pending}>
              Deploy
            </Button>
          </div>
        </form>
      )}
    </Dialog>
  );
}

function Fields({ settings, onChange }: { settings: Settings; onChange: (settings: Settings) => void }) {
  const errors = validateSettings(settings);
  const field = (name: keyof Settings) => ({
    value: settings[name],
    onChange: (value: string) => onChange({ ...settings, [name]: value }),
    validate: () => errors[name],
  });
  return (
    <div className="stack">
      <div className="field-pair">
        <TextField label="Name" autoFocus {...field("name")} />
        <TextField label="Namespace" {...field("namespace")} />
      </div>
      <TextField label="Host" placeholder={`${settings.name}.localhost`} {...field("hosts")} />
      <TextField label="Environment" multiline placeholder="NAME=VALUE, one per line" {...field("environment")} />
      <details className="deploy-more">
        <summary>Port, scaling, certificate, arguments</summary>
        <div className="stack">
          <div className="field-pair">
            <TextField label="Port" placeholder="8080" inputMode="numeric" {...field("port")} />
            <TextField label="Replicas" placeholder="1" inputMode="numeric" {...field("replicas")} />
          </div>
          <TextField label="Scale to zero after" placeholder="e.g. 5m (default: never)" {...field("idleTime")} />
          <Select
            label="Certificate issuer"
            showLabel
            options={ISSUERS}
            value={settings.issuer}
            onChange={field("issuer").onChange}
          />
          <TextField label="Arguments" multiline placeholder="One per line" {...field("args")} />
        </div>
      </details>
    </div>
  );
}

/** Warns that redeploying removes any existing settings that are not in the form. */
function ReplaceNotice({ settings }: { settings: Settings }) {
  // Watch the globally selected namespace, so that typing in the form does not start new watches.
  const { items } = useMetadata(DEPLOYMENTS, { namespace: useNamespace(), labelSelector: MANAGED_BY.join("=") });
  if (!items.some(({ metadata }) => metadata.name === settings.name && metadata.namespace === settings.namespace))
    return null;
  return (
    <Notice tone="info">
      This replaces the existing {settings.name} application, including its hosts, environment and other settings.
    </Notice>
  );
}
