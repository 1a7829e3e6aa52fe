/** An interactive terminal session. */
import { FitAddon } from "@xterm/addon-fit";
import type { Terminal } from "@xterm/xterm";
import { useEffect, useRef, useState } from "react";
import { Checkbox, Status } from "../components";
import { persistedStore, useStore } from "../store";
import { type ExecResult, type ExecTarget, exec } from "./exec";
import { openTerminal } from "./xterm";

/** Screen reader mode is off by default because it slows output and breaks mobile keyboards. */
const screenReader = persistedStore("localStorage", "coracle.screen-reader");

/** Starts a session whenever `target` changes, and disconnects on unmount. */
export function TerminalSession({ target }: { target: ExecTarget }) {
  const host = useRef<HTMLDivElement>(null);
  const [terminal, setTerminal] = useState<Terminal>();
  const [state, setState] = useState<"connecting" | "open" | ExecResult>("connecting");
  const screenReaderMode = useStore(screenReader) !== "";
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
    const disconnect = exec(target, opened, { onOpen, onEnd: setState });
    return () => {
      disconnect();
      observer.disconnect();
      opened.dispose();
    };
  }, [target]);
  useEffect(() => {
    if (terminal) terminal.options.screenReaderMode = screenReaderMode;
  }, [terminal, screenReaderMode]);
  return (
    <>
      <div className="row terminal-status">
        <span role="status">
          {state === "connecting" && <Status tone="neutral">Connecting…</Status>}
          {state === "open" && (
            <Status tone="ok">Connected to {target.container}. Press Shift+Tab to leave the terminal.</Status>
          )}
          {typeof state === "object" && <Status tone={state.failed ? "error" : "neutral"}>{state.message}</Status>}
        </span>
        <Checkbox isSelected={screenReaderMode} onChange={(on) => screenReader.set(on ? "on" : "")}>
          Screen reader mode
        </Checkbox>
      </div>
      <div className="terminal-frame">
        <div ref={host} />
      </div>
    </>
  );
}
