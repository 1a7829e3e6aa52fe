/** Scale and restart, as `kubectl scale` and `kubectl rollout restart` do them. */
import type { Scale as ScaleObject } from "kubernetes-types/autoscaling/v1";
import { useState } from "react";
import { json, patch } from "../api/client";
import { useAsync } from "../api/hooks";
import { objectPath } from "../api/resources";
import type { KubeObject } from "../api/types";
import { ErrorNotice, Notice, TextField } from "../components";
import { type ActionProps, Confirm } from "./Confirm";

/** Sets the replicas of anything that has the subresource `scale`. */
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
    return `${name} is scaled to ${Number(replicas)}.`;
  };
  return (
    <Confirm verb="Scale" name={name} isDisabled={!isWhole} run={run} onClose={onClose}>
      <TextField
        label="Replicas"
        type="number"
        autoFocus
        value={replicas}
        onChange={setTyped}
        validate={() => (isWhole || typed === undefined ? undefined : "A whole number, 0 or more.")}
        description={current === undefined ? "…" : `It asks for ${current} now.`}
      />
      {controller && (
        <Notice tone="warn">
          The {controller.kind} {controller.name} controls it, and may undo this.
        </Notice>
      )}
      <ErrorNotice error={scale.error} />
    </Confirm>
  );
}

/** Replaces all pods, by a change of the template that means nothing else. */
export function Restart({ resource, object, onClose }: ActionProps) {
  const { name } = object.metadata;
  const run = async () => {
    const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
    await patch(objectPath(resource, object), "merge", { spec: { template: { metadata: { annotations } } } });
    return `${name} is restarting.`;
  };
  return (
    <Confirm verb="Restart" name={name} isDisabled={isPaused(object)} run={run} onClose={onClose}>
      <p>Its pods are replaced by new ones, at the pace that its update strategy sets.</p>
      <Paused object={object} />
    </Confirm>
  );
}

/** Whether a Deployment's rollouts are paused. */
export function isPaused(object: KubeObject & { spec?: { paused?: boolean } }): boolean {
  return object.spec?.paused === true;
}

/** Says so if they are. */
export function Paused({ object }: { object: KubeObject }) {
  return (
    isPaused(object) && <Notice tone="warn">Its rollouts are paused. Remove spec.paused in its YAML first.</Notice>
  );
}
