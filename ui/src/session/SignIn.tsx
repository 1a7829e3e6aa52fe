/** The sign-in page. */
import "./sign-in.css";
import { useState } from "react";
import { json } from "../api/client";
import { useAction, useAsync } from "../api/hooks";
import { Button, ErrorNotice, TextField, useTitle } from "../components";
import logo from "../shell/logo.svg";
import { useStore } from "../store";
import { signInState, signInWithToken, startOidc } from "./session";

/** Shows the sign-in methods that the server supports. */
export default function SignIn() {
  useTitle("Sign in");
  const { error } = useStore(signInState);
  const [pasted, setPasted] = useState("");
  const config = useAsync("config", (signal) => json<{ oidc: boolean }>("/ui/api/config", { signal })).value;
  const oidc = useAction();
  return (
    <main className="sign-in">
      <div className="card stack">
        <img src={logo} alt="" width={40} height={40} />
        <h1>Sign in to Coracle</h1>
        <ErrorNotice error={oidc.error ?? error} />
        {config?.oidc && (
          <Button variant="primary" isPending={oidc.pending} onPress={() => oidc.run(startOidc)}>
            Continue with OpenID Connect
          </Button>
        )}
        <p className="muted">Run this command to sign in with your kubeconfig credentials:</p>
        <pre>coracle ui</pre>
        <div className="sign-in-or">or</div>
        <form
          className="stack"
          onSubmit={(event) => {
            event.preventDefault();
            void signInWithToken(pasted);
          }}
        >
          <TextField
            label="Token"
            type="password"
            autoComplete="off"
            isRequired
            value={pasted}
            onChange={setPasted}
            description="The token is stored in this browser tab until you close it."
          />
          <Button type="submit" variant={config?.oidc ? "plain" : "primary"}>
            Sign in
          </Button>
        </form>
      </div>
    </main>
  );
}
