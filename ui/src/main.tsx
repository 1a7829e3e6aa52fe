/** Starts the console. */
import "./boot";
import "./styles/theme.css";
import "./components/controls.css";
import "./components/layout.css";
import "./components/overlays.css";
import { options } from "preact";
import { createRoot } from "react-dom/client";
import { App } from "./App";
import { listed } from "./api/priority";

/** Lists that come within this time are in the first rendering, which spares one rendering for each. */
const LISTS_WAIT_MS = 60;

// Effects run before the next event, as React has it for input and React Aria expects; Preact would wait for a frame.
options.requestAnimationFrame = (runEffects) => queueMicrotask(runEffects);

const root = document.getElementById("root");
if (root) void listed(LISTS_WAIT_MS).then(() => createRoot(root).render(<App />));
