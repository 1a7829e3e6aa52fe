/** The console as a whole: sign-in, or the shell around the current route. */
import { Router } from "wouter";
import { Routes } from "./routes";
import { Shell } from "./shell/Shell";

/** The root component. */
export function App() {
  return (
    <Router base="/ui">
      <Shell>
        <Routes />
      </Shell>
    </Router>
  );
}
