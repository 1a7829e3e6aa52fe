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

/** How long the first render waits for prefetched lists, to avoid rerendering as each one arrives. */
const LISTS_WAIT_MS = 80;

signInFromAddress();
// Pasting a sign-in URL into an open tab changes only the fragment and does not reload the page.
window.addEventListener("hashchange", signInFromAddress);

if (token.get() && !attempt.get().pending && location.pathname === "/ui/") {
  Object.values(surveyedLists(namespace.get())).forEach(prefetch);
}

const root = document.getElementById("root");
if (root) void listed(LISTS_WAIT_MS).then(() => createRoot(root).render(<App />));
