/** Starts the console. */
import "./styles/theme.css";
import "./components/controls.css";
import "./components/layout.css";
import "./components/overlays.css";
import { createRoot } from "react-dom/client";
import { App } from "./App";
import { signInFromAddress } from "./session/session";

signInFromAddress();
// An address with a new code, pasted into an open tab, loads nothing.
window.addEventListener("hashchange", signInFromAddress);

const root = document.getElementById("root");
if (root) createRoot(root).render(<App />);
