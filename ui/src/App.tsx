/** Application root: renders the sign-in page, or the shell and the current route. */
import { Router } from "wouter";
import { Loading, lazyComponent } from "./components";
import { Routes } from "./routes";
import { signInState } from "./session/session";
import { token } from "./session/token";
import { Shell } from "./shell/Shell";
import { useStore } from "./store";

const SignIn = lazyComponent(() => import("./session/SignIn"));

/** The root component. */
export function App() {
  const bearer = useStore(token);
  if (useStore(signInState).pending) return <Loading />;
  if (!bearer) return <SignIn />;
  return (
    <Router base="/ui" key={bearer}>
      <Shell>
        <Routes />
      </Shell>
    </Router>
  );
}
