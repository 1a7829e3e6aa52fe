/** One session in a terminal. */
import { FitAddon } from "@xterm/addon-fit";
import type { Terminal } from "@xterm/xterm";
import { useEffect, useRef, useState } from "react";
import { Checkbox, Status } from "../components";
import { persisted, useStore } from "../store";
import { type Ending, exec, type Target } from "./exec";
import { openTerminal } from "./xterm";

/** Off by default: it slows output down, and keyboards of phones do not work with it. */
const screenReader = persisted("localStorage", "coracle.screen-reader");

/** Runs `target`, anew for each new one, and hangs up when it is no longer shown. */
export function Screen({ target }: { target: Target }) {
  const host = useRef<HTMLDivElement>(null);
  const [terminal, setTerminal] = useState<Terminal>();
  const [state, setState] = useState<"connecting" | "open" | Ending>("connecting");
  const isRead = useStore(screenReader) !== "";
  useEffect(() => {
    if (!host.current) return;
    const opened = openTerminal(host.current);
    const fit = new FitAddon();
    opened.loadAddon(fit);
    fit.fit();
    const observer = new ResizeObserver(() => fit.fit());
    observer.observe(host.current);
    setTerminal(opened);
    setState("connecting");
    const onOpen = () => {
      setState("open");
      opened.focus();
    };
    const hangUp = exec(target, opened, { onOpen, onEnd: setState });
    return () => {
      hangUp();
      observer.disconnect();
      opened.dispose();
    };
  }, [target]);
  useEffect(() => {
    if (terminal) terminal.options.screenReaderMode = isRead;
  }, [terminal, isRead]);
  return (
    <>
      <div className="row terminal-status">
        <span role="status">
          {state === "connecting" && <Status tone="neutral">Connecting…</Status>}
          {state === "open" && (
            <Status tone="ok">Connected to {target.container}. Shift-Tab leaves the terminal.</Status>
          )}
          {typeof state === "object" && <Status tone={state.failed ? "bad" : "neutral"}>{state.message}</Status>}
        </span>
        <Checkbox isSelected={isRead} onChange={(on) => screenReader.set(on ? "on" : "")}>
          For screen readers
        </Checkbox>
      </div>
      <div className="terminal-frame">
        <div ref={host} />
      </div>
    </>
  );
}
