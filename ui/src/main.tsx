/** Starts the console. */
import "./styles/theme.css";
import "./components/controls.css";
import "./components/layout.css";
import "./components/overlays.css";
import "./preact";
import { createRoot } from "react-dom/client";
import { App } from "./App";
import { prefetch } from "./api/hooks";
import { listed } from "./api/priority";
import { surveyedLists } from "./applications/lists";
import { namespace } from "./session/namespace";
import { attempt, signInFromAddress } from "./session/session";
import { token } from "./session/token";

/** Lists that come within this time are in the first rendering, which spares one rendering for each. */
const LISTS_WAIT_MS = 80;

signInFromAddress();
// An address with a new code, pasted into an open tab, loads nothing.
window.addEventListener("hashchange", signInFromAddress);

if (token.get() && !attempt.get().pending && location.pathname === "/ui/") {
  Object.values(surveyedLists(namespace.get())).forEach(prefetch);
}

const root = document.getElementById("root");
if (root) void listed(LISTS_WAIT_MS).then(() => createRoot(root).render(<App />));
