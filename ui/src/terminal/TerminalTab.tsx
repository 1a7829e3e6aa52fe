/** Opens a terminal in an existing container or a new debug container. */
import "./terminal.css";
import type { Pod } from "kubernetes-types/core/v1";
import { Bug, Play, SquareTerminal } from "lucide-react";
import { useState } from "react";
import { useCan } from "../api/access";
import { objectPath, PODS } from "../api/resources";
import type { Stored } from "../api/types";
import { Button, Empty, Notice, Select } from "../components";
import { podContainers } from "../objects/pod";
import type { ObjectProps } from "../objects/tabs";
import { Debug } from "./Debug";
import { splitCommand, type Target } from "./exec";
import { Screen } from "./Screen";

/** The Terminal tab. Commands require an explicit user action, so following a link cannot run one. */
export default function TerminalTab({ object }: ObjectProps) {
  const pod = object as Stored<Pod>;
  const { name, namespace } = pod.metadata;
  const containers = podContainers(pod);
  const [container, setContainer] = useState(containers[0]?.spec.name ?? "");
  const [command, setCommand] = useState("sh");
  const [target, setTarget] = useState<Target>();
  const [awaited, setAwaited] = useState<string>();
  const [debugging, setDebugging] = useState(false);
  const mayExec = useCan("create", PODS, { namespace, name, subresource: "exec" });
  const mayDebug = useCan("patch", PODS, { namespace, name, subresource: "ephemeralcontainers" });
  const stateOf = (wanted?: string) => containers.find(({ spec }) => spec.name === wanted)?.status?.state;
  const start = (inside: string, line: string) => {
    setAwaited(undefined);
    setContainer(inside);
    setTarget({ pod: objectPath(PODS, pod), container: inside, command: splitCommand(line) });
  };
  if (awaited && stateOf(awaited)?.running) start(awaited, "sh");
  if (mayExec === false)
    return (
      <Notice tone="neutral" title="You do not have permission to run commands in this pod.">
        This requires the create permission on pods/exec in {namespace}.
      </Notice>
    );
  const isRunning = stateOf(container)?.running !== undefined;
  const { reason = "starting", message } = stateOf(awaited)?.waiting ?? stateOf(awaited)?.terminated ?? {};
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
        {mayDebug && (
          <Button icon={Bug} onPress={() => setDebugging(true)}>
            Debug
          </Button>
        )}
      </form>
      {awaited && (
        <Notice tone="info" title={`Waiting for ${awaited}: ${reason}`}>
          {message}
        </Notice>
      )}
      {target ? <Screen target={target} /> : <Hint isRunning={isRunning} />}
      {debugging && <Debug pod={pod} container={container} onAdded={setAwaited} onClose={() => setDebugging(false)} />}
    </>
  );
}

function Hint({ isRunning }: { isRunning: boolean }) {
  return (
    <div className="card terminal-hint">
      <Empty icon={SquareTerminal} title={isRunning ? "Run a command in this pod" : "This container is not running"}>
        Running a command starts a new instance of the container's module. Most modules do not include a shell; select
        Debug to add a container that does.
      </Empty>
    </div>
  );
}
