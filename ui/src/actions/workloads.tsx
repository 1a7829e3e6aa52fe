/** Dialogs equivalent to `kubectl scale` and `kubectl rollout restart`. */
import type { Scale as ScaleObject } from "kubernetes-types/autoscaling/v1";
import { useState } from "react";
import { json, patch } from "../api/client";
import { useAsync } from "../api/hooks";
import { objectPath } from "../api/resources";
import type { KubeObject } from "../api/types";
import { ErrorNotice, Notice, TextField } from "../components";
import { type ActionProps, ConfirmDialog } from "./ConfirmDialog";

/** Sets the replica count of any object with a `scale` subresource. */
export function ScaleDialog({ resource, object, onClose }: ActionProps) {
  const path = `${objectPath(resource, object)}/scale`;
  const scale = useAsync(path, (signal) => json<ScaleObject>(path, { signal }));
  const [input, setInput] = useState<string>();
  const current = scale.value && (scale.value.spec?.replicas ?? 0);
  const replicas = input ?? String(current ?? "");
  const isValid = /^\d+$/.test(replicas);
  const { name, ownerReferences } = object.metadata;
  const controller = ownerReferences?.find((owner) => owner.controller);
  const run = async () => {
    await patch(path, "merge", { spec: { replicas: Number(replicas) } });
    return `Scaled ${name} to ${Number(replicas)}.`;
  };
  return (
    <ConfirmDialog verb="Scale" name={name} isDisabled={!isValid} run={run} onClose={onClose}>
      <TextField
        label="Replicas"
        type="number"
        autoFocus
        value={replicas}
        onChange={setInput}
        validate={() => (isValid || input === undefined ? undefined : "Must be a non-negative integer.")}
        description={current === undefined ? "…" : `Currently set to ${current}.`}
      />
      {controller && (
        <Notice tone="warn">
          The {controller.kind} {controller.name} manages this object and may revert the change.
        </Notice>
      )}
      <ErrorNotice error={scale.error} />
    </ConfirmDialog>
  );
}

/** Triggers a rollout by updating an annotation on the pod template. */
export function RestartDialog({ resource, object, onClose }: ActionProps) {
  const { name } = object.metadata;
  const run = async () => {
    const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
    await patch(objectPath(resource, object), "merge", { spec: { template: { metadata: { annotations } } } });
    return `${name} is restarting.`;
  };
  return (
    <ConfirmDialog verb="Restart" name={name} isDisabled={isPaused(object)} run={run} onClose={onClose}>
      <p>All pods will be replaced according to the workload's update strategy.</p>
      <PausedNotice object={object} />
    </ConfirmDialog>
  );
}

/** Whether a Deployment's rollouts are paused. */
export function isPaused(object: KubeObject & { spec?: { paused?: boolean } }): boolean {
  return object.spec?.paused === true;
}

/** Shows a warning if rollouts are paused. */
export function PausedNotice({ object }: { object: KubeObject }) {
  return (
    isPaused(object) && (
      <Notice tone="warn">Rollouts are paused. Remove spec.paused in the YAML tab to resume them.</Notice>
    )
  );
}
