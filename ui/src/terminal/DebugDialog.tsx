/** Adds an ephemeral debug container to a pod, like `kubectl debug`. */
import type { Pod } from "kubernetes-types/core/v1";
import { useState } from "react";
import { ConfirmDialog } from "../actions/ConfirmDialog";
import { patch } from "../api/client";
import { objectPath, PODS } from "../api/resources";
import type { Stored } from "../api/types";
import { TextField } from "../components";

const TOOLBOX = "coracle.local/samples/toolbox:latest";

interface DebugDialogProps {
  pod: Stored<Pod>;
  /** The container to copy volume mounts and environment variables from. */
  container: string;
  onAdded: (name: string) => void;
  onClose: () => void;
}

/** The debug container runs `sleep` and shells are started with exec, so later sessions can reuse it. */
export function DebugDialog({ pod, container, onAdded, onClose }: DebugDialogProps) {
  const [image, setImage] = useState(TOOLBOX);
  const target = pod.spec?.containers.find(({ name }) => name === container) ?? pod.spec?.containers[0];
  const run = async () => {
    const name = `debugger-${crypto.getRandomValues(new Uint32Array(1))[0]?.toString(36)}`;
    const { env, envFrom, securityContext } = target ?? {};
    // Ephemeral containers cannot use subPath mounts.
    const volumeMounts = target?.volumeMounts?.filter(({ subPath, subPathExpr }) => !subPath && !subPathExpr);
    const added = { name, image, command: ["sleep", "infinity"], env, envFrom, securityContext, volumeMounts };
    await patch(`${objectPath(PODS, pod)}/ephemeralcontainers`, "strategic", {
      spec: { ephemeralContainers: [added] },
    });
    onAdded(name);
    return `Added container ${name}.`;
  };
  return (
    <ConfirmDialog verb="Debug" name={pod.metadata.name} run={run} onClose={onClose}>
      <p>
        Add an ephemeral container with a shell to this pod. It shares the pod's network and uses the volumes and
        environment of {target?.name}. It runs until the pod terminates.
      </p>
      <TextField
        label="Image"
        isRequired
        value={image}
        onChange={setImage}
        description="The image must include sh and sleep."
      />
    </ConfirmDialog>
  );
}
