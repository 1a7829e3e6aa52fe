/** Records a container's CPU profile and shows it as a flame graph. */
import "./profile.css";
import type { Pod } from "kubernetes-types/core/v1";
import { Flame, Play, Square } from "lucide-react";
import { useEffect, useState } from "react";
import { useCan } from "../api/access";
import { objectPath, PODS } from "../api/resources";
import type { Stored } from "../api/types";
import { Button, EmptyState, Notice, Select } from "../components";
import { podContainers } from "../objects/pod";
import type { ObjectProps } from "../objects/tabs";
import { FlameGraph } from "./FlameGraph";
import { type ProfileResult, type ProfileTarget, record } from "./record";

const DURATIONS = [1, 10, 30, 60].map((seconds) => ({ id: String(seconds), label: `${seconds} s` }));

/** The Profile tab. Recording requires an explicit user action, and leaving the tab cancels it. */
export default function ProfileTab({ object }: ObjectProps) {
  const pod = object as Stored<Pod>;
  const { name, namespace } = pod.metadata;
  const containers = podContainers(pod);
  const [container, setContainer] = useState(containers[0]?.spec.name ?? "");
  const [seconds, setSeconds] = useState("10");
  const [recording, setRecording] = useState<ProfileTarget>();
  const [result, setResult] = useState<ProfileResult>();
  const canExec = useCan("create", PODS, { namespace, name, subresource: "exec" });
  useEffect(() => {
    if (!recording) return;
    return record(recording, (outcome) => {
      setRecording(undefined);
      setResult(outcome);
    });
  }, [recording]);
  if (canExec === false)
    return (
      <Notice tone="neutral" title="You do not have permission to profile this pod.">
        This requires the create permission on pods/exec in {namespace}.
      </Notice>
    );
  const isRunning = containers.find(({ spec }) => spec.name === container)?.status?.state?.running !== undefined;
  const toggle = () => {
    setResult(undefined);
    setRecording(recording ? undefined : { pod: objectPath(PODS, pod), container, seconds: Number(seconds) });
  };
  return (
    <>
      <div className="row">
        <Select
          label="Container"
          value={container}
          onChange={setContainer}
          options={containers.map(({ spec }) => ({ id: spec.name, label: spec.name }))}
        />
        <Select label="Duration" value={seconds} onChange={setSeconds} options={DURATIONS} />
        <Button
          variant={recording ? "plain" : "primary"}
          icon={recording ? Square : Play}
          isDisabled={!recording && !isRunning}
          onPress={toggle}
        >
          {recording ? "Cancel" : "Record"}
        </Button>
        <span className="muted profile-status" role="status">
          {recording ? `Recording for ${recording.seconds} s…` : result?.folded && result.message}
        </span>
      </div>
      {result?.folded ? (
        <FlameGraph folded={result.folded} name={name} />
      ) : result ? (
        <Notice tone="error" title="Failed to record a profile">
          {result.message}
        </Notice>
      ) : (
        <div className="card">
          <EmptyState icon={Flame} title={isRunning ? "See where CPU time goes" : "This container is not running"}>
            Recording samples the container's call stacks without restarting it. Send requests to the application in the
            meantime, because an idle container has no samples.
          </EmptyState>
        </div>
      )}
    </>
  );
}
