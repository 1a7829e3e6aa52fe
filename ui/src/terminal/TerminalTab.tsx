/** Opens a terminal in an existing container or a new debug container. */
import "./terminal.css";
import type { Pod } from "kubernetes-types/core/v1";
import { Bug, Play, SquareTerminal } from "lucide-react";
import { useState } from "react";
import { useCan } from "../api/access";
import { objectPath, PODS } from "../api/resources";
import type { Stored } from "../api/types";
import { Button, EmptyState, Notice, Select } from "../components";
import { podContainers } from "../objects/pod";
import type { ObjectProps } from "../objects/tabs";
import { DebugDialog } from "./DebugDialog";
import { type ExecTarget, splitCommand } from "./exec";
import { TerminalSession } from "./TerminalSession";

/** The Terminal tab. Commands require an explicit user action, so following a link cannot run one. */
export default function TerminalTab({ object }: ObjectProps) {
  const pod = object as Stored<Pod>;
  const { name, namespace } = pod.metadata;
  const containers = podContainers(pod);
  const [container, setContainer] = useState(containers[0]?.spec.name ?? "");
  const [command, setCommand] = useState("sh");
  const [target, setTarget] = useState<ExecTarget>();
  const [pendingContainer, setPendingContainer] = useState<string>();
  const [debugging, setDebugging] = useState(false);
  const canExec = useCan("create", PODS, { namespace, name, subresource: "exec" });
  const canDebug = useCan("patch", PODS, { namespace, name, subresource: "ephemeralcontainers" });
  const stateOf = (containerName?: string) => containers.find(({ spec }) => spec.name === containerName)?.status?.state;
  const start = (containerName: string, line: string) => {
    setPendingContainer(undefined);
    setContainer(containerName);
    setTarget({ pod: objectPath(PODS, pod), container: containerName, command: splitCommand(line) });
  };
  if (pendingContainer && stateOf(pendingContainer)?.running) start(pendingContainer, "sh");
  if (canExec === false)
    return (
      <Notice tone="neutral" title="You do not have permission to run commands in this pod.">
        This requires the create permission on pods/exec in {namespace}.
      </Notice>
    );
  const isRunning = stateOf(container)?.running !== undefined;
  const { reason = "starting", message } =
    stateOf(pendingContainer)?.waiting ?? stateOf(pendingContainer)?.terminated ?? {};
  return (
    <>
      <form
        className="row"
        onSubmit={(event) => {
          event.preventDefault();
          start(container, command);
        }}
      >
        <Select
          label="Container"
          value={container}
          onChange={setContainer}
          options={containers.map(({ spec }) => ({ id: spec.name, label: spec.name }))}
        />
        <input
          className="input mono terminal-command"
          aria-label="Command"
          required
          autoCapitalize="off"
          value={command}
          onChange={(event) => setCommand(event.target.value)}
        />
        <Button type="submit" variant="primary" icon={Play} isDisabled={!isRunning}>
          Run
        </Button>
        {canDebug && (
          <Button icon={Bug} onPress={() => setDebugging(true)}>
            Debug
          </Button>
        )}
      </form>
      {pendingContainer && (
        <Notice tone="info" title={`Waiting for ${pendingContainer}: ${reason}`}>
          {message}
        </Notice>
      )}
      {target ? <TerminalSession target={target} /> : <Hint isRunning={isRunning} />}
      {debugging && (
        <DebugDialog
          pod={pod}
          container={container}
          onAdded={setPendingContainer}
          onClose={() => setDebugging(false)}
        />
      )}
    </>
  );
}

function Hint({ isRunning }: { isRunning: boolean }) {
  return (
    <div className="card terminal-hint">
      <EmptyState
        icon={SquareTerminal}
        title={isRunning ? "Run a command in this pod" : "This container is not running"}
      >
        Running a command starts a new instance of the container's module. Most modules do not include a shell; select
        Debug to add a container that does.
      </EmptyState>
    </div>
  );
}
