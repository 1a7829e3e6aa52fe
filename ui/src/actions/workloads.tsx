/** Dialogs equivalent to `kubectl scale` and `kubectl rollout restart`. */
import type { Scale as ScaleObject } from "kubernetes-types/autoscaling/v1";
import { useState } from "react";
import { json, patch } from "../api/client";
import { useAsync } from "../api/hooks";
import { objectPath } from "../api/resources";
import type { KubeObject } from "../api/types";
import { ErrorNotice, Notice, TextField } from "../components";
import { type ActionProps, Confirm } from "./Confirm";

/** Sets the replica count of any object with a `scale` subresource. */
export function Scale({ resource, object, onClose }: ActionProps) {
  const path = `${objectPath(resource, object)}/scale`;
  const scale = useAsync(path, (signal) => json<ScaleObject>(path, { signal }));
  const [typed, setTyped] = useState<string>();
  const current = scale.value && (scale.value.spec?.replicas ?? 0);
  const replicas = typed ?? String(current ?? "");
  const isWhole = /^\d+$/.test(replicas);
  const { name, ownerReferences } = object.metadata;
  const controller = ownerReferences?.find((owner) => owner.controller);
  const run = async () => {
    await patch(path, "merge", { spec: { replicas: Number(replicas) } });
    return `Scaled ${name} to ${Number(replicas)}.`;
  };
  return (
    <Confirm verb="Scale" name={name} isDisabled={!isWhole} run={run} onClose={onClose}>
      <TextField
        label="Replicas"
        type="number"
        autoFocus
        value={replicas}
        onChange={setTyped}
        validate={() => (isWhole || typed === undefined ? undefined : "Must be a non-negative integer.")}
        description={current === undefined ? "…" : `Currently set to ${current}.`}
      />
      {controller && (
        <Notice tone="warn">
          The {controller.kind} {controller.name} manages this object and may revert the change.
        </Notice>
      )}
      <ErrorNotice error={scale.error} />
    </Confirm>
  );
}

/** Triggers a rollout by updating an annotation on the pod template. */
export function Restart({ resource, object, onClose }: ActionProps) {
  const { name } = object.metadata;
  const run = async () => {
    const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
    await patch(objectPath(resource, object), "merge", { spec: { template: { metadata: { annotations } } } });
    return `${name} is restarting.`;
  };
  return (
    <Confirm verb="Restart" name={name} isDisabled={isPaused(object)} run={run} onClose={onClose}>
      <p>All pods will be replaced according to the workload's update strategy.</p>
      <Paused object={object} />
    </Confirm>
  );
}

/** Whether a Deployment's rollouts are paused. */
export function isPaused(object: KubeObject & { spec?: { paused?: boolean } }): boolean {
  return object.spec?.paused === true;
}

/** Shows a warning if rollouts are paused. */
export function Paused({ object }: { object: KubeObject }) {
  return (
    isPaused(object) && (
      <Notice tone="warn">Rollouts are paused. Remove spec.paused in the YAML tab to resume them.</Notice>
    )
  );
}
