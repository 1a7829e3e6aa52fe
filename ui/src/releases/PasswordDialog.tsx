/** The dialog that sets or removes the password for an application's visitors. */
import { useState } from "react";
import { ConfirmDialog } from "../actions/ConfirmDialog";
import { Checkbox, TextField } from "../components";
import { type App, changeApp } from "./api";

/** Sends the password in a request body. The server stores only its hash. */
export function PasswordDialog({ app, onClose }: { app: App; onClose: () => void }) {
  const [user, setUser] = useState("");
  const [password, setPassword] = useState("");
  const [isRemoved, setRemoved] = useState(false);

  const run = async () => {
    if (isRemoved) await changeApp(app, { query: { unset: "passwordSecret" } });
    else await changeApp(app, { method: "PUT", body: { user, password } }, "/password");
    return `${isRemoved ? "Removed" : "Set"} the password of ${app.name}.`;
  };
  return (
    <ConfirmDialog
      verb="Update"
      name={`password of ${app.name}`}
      isDisabled={!isRemoved && !(user && password)}
      run={run}
      onClose={onClose}
    >
      <p>Visitors of the application and its previews log in with this user and password.</p>
      <TextField label="User" autoFocus autoComplete="off" isDisabled={isRemoved} value={user} onChange={setUser} />
      <TextField
        label="Password"
        type="password"
        autoComplete="new-password"
        isDisabled={isRemoved}
        value={password}
        onChange={setPassword}
        description="Replaces the previous password, and is not shown again."
      />
      {app.options.passwordSecret && (
        <Checkbox isSelected={isRemoved} onChange={setRemoved}>
          Stop requiring a password
        </Checkbox>
      )}
    </ConfirmDialog>
  );
}
