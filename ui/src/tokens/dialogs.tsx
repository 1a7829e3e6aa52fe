/** The dialogs that create an access token and show its value. */
import "./tokens.css";
import { Check, Copy } from "lucide-react";
import { useState } from "react";
import { ConfirmDialog } from "../actions/ConfirmDialog";
import { type ApiError, json } from "../api/client";
import { useAction } from "../api/hooks";
import { Button, Deadline, Dialog, ErrorNotice, Notice, Select, TextField } from "../components";
import { type CreatedToken, loginCommand, ROLES, type Role, tokensPath } from "./api";

const LIFETIMES = [
  { id: "1h", label: "1 hour" },
  { id: "1d", label: "1 day" },
  { id: "7d", label: "7 days" },
  { id: "30d", label: "30 days" },
  { id: "90d", label: "90 days" },
  { id: "365d", label: "1 year" },
];

interface CreateProps {
  namespace: string;
  onCreated: (token: CreatedToken) => void;
  onClose: () => void;
}

/** Asks for the name, role, scope and lifetime of a token, and creates it. */
export function CreateTokenDialog({ namespace, onCreated, onClose }: CreateProps) {
  const [name, setName] = useState("");
  const [role, setRole] = useState<Role>("view");
  const [app, setApp] = useState("");
  const [expiresIn, setExpiresIn] = useState("30d");
  const run = async () => {
    const body = { name: name.trim(), role, app: app.trim() || undefined, expiresIn };
    onCreated(await json<CreatedToken>(tokensPath(namespace), { method: "POST", body }));
    return `Created ${body.name}.`;
  };
  return (
    <ConfirmDialog verb="Create" name="an access token" isDisabled={!name.trim()} run={run} onClose={onClose}>
      {(error) => (
        <>
          <TextField
            label="Name"
            autoFocus
            placeholder="e.g. ci"
            value={name}
            onChange={setName}
            error={cause(error, "name")}
          />
          <Select
            label="Role"
            showLabel
            value={role}
            options={Object.keys(ROLES).map((id) => ({ id, label: id }))}
            onChange={(id) => setRole(id as Role)}
            description={ROLES[role]}
            error={cause(error, "role")}
          />
          <TextField
            label="Application"
            value={app}
            onChange={setApp}
            description={`Leave this empty to grant the role in the whole namespace ${namespace}.`}
            error={cause(error, "app")}
          />
          <Select
            label="Expires after"
            showLabel
            value={expiresIn}
            options={LIFETIMES}
            onChange={setExpiresIn}
            error={cause(error, "expiresIn")}
          />
        </>
      )}
    </ConfirmDialog>
  );
}

/** Shows a new token. Its value is only in memory, and is lost when the dialog closes. */
export function NewTokenDialog({ token, onClose }: { token: CreatedToken; onClose: () => void }) {
  return (
    <Dialog title={`Access token ${token.name}`} isDismissable={false} onClose={onClose}>
      <Notice tone="warn" title="Copy the token now. It is not shown again.">
        The token expires <Deadline time={token.expiresAt} />.
      </Notice>
      <CopyField label="Token" value={token.token} />
      <CopyField label="Login command" value={loginCommand(location.origin)} />
      <p className="muted">
        To use the token with the CLI, run this command and paste the token at the prompt. If the cluster has no domain,
        add the <code>--ca-cert-hash</code> flag that <code>coracle up</code> prints.
      </p>
      <div className="dialog-actions">
        <Button variant="primary" onPress={onClose}>
          Done
        </Button>
      </div>
    </Dialog>
  );
}

function CopyField({ label, value }: { label: string; value: string }) {
  const copying = useAction();
  const [isCopied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(value);
    setCopied(true);
  };
  return (
    <>
      <div className="row copy-field">
        <TextField label={label} isReadOnly autoComplete="off" value={value} />
        <Button
          icon={isCopied ? Check : Copy}
          aria-label={`Copy ${label.toLowerCase()}`}
          onPress={() => copying.run(copy)}
        >
          {isCopied ? "Copied" : "Copy"}
        </Button>
      </div>
      <ErrorNotice error={copying.error} />
    </>
  );
}

function cause(error: ApiError | undefined, field: string): string | undefined {
  return error?.causes.find((candidate) => candidate.field === field)?.message;
}
