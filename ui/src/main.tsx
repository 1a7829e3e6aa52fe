/** Starts the console. */
import "./styles/theme.css";
import "./components/controls.css";
import "./components/layout.css";
import "./components/overlays.css";
import "./preact";
import { createRoot } from "react-dom/client";
import { App } from "./App";
import { prefetch } from "./api/hooks";
import { waitForLists } from "./api/priority";
import { inventoryWatchSpecs } from "./applications/watchSpecs";
import { namespace } from "./session/namespace";
import { signInFromUrl, signInState } from "./session/session";
import { token } from "./session/token";

/** How long the first render waits for prefetched lists, to avoid rerendering as each one arrives. */
const LISTS_WAIT_MS = 80;

signInFromUrl();
// Pasting a sign-in URL into an open tab changes only the fragment and does not reload the page.
window.addEventListener("hashchange", signInFromUrl);

if (token.get() && !signInState.get().pending && location.pathname === "/ui/") {
  Object.values(inventoryWatchSpecs(namespace.get())).forEach(prefetch);
}

const root = document.getElementById("root");
if (root) void waitForLists(LISTS_WAIT_MS).then(() => createRoot(root).render(<App />));
