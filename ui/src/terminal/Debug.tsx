/** Adds an ephemeral container with tools to a pod, as `kubectl debug` does. */
import type { Pod } from "kubernetes-types/core/v1";
import { useState } from "react";
import { Confirm } from "../actions/Confirm";
import { patch } from "../api/client";
import { objectPath, PODS } from "../api/resources";
import type { Stored } from "../api/types";
import { TextField } from "../components";

const TOOLBOX = "coracle.local/samples/toolbox:latest";

interface DebugProps {
  pod: Stored<Pod>;
  /** The container whose volumes and environment the new one gets. */
  container: string;
  onAdded: (name: string) => void;
  onClose: () => void;
}

/** The dialog. The container sleeps and shells are executed in it, so it serves for further sessions too. */
export function Debug({ pod, container, onAdded, onClose }: DebugProps) {
  const [image, setImage] = useState(TOOLBOX);
  const target = pod.spec?.containers.find(({ name }) => name === container) ?? pod.spec?.containers[0];
  const run = async () => {
    const name = `debugger-${crypto.getRandomValues(new Uint32Array(1))[0]?.toString(36)}`;
    const { env, envFrom, securityContext } = target ?? {};
    // Ephemeral containers may not mount a part of a volume.
    const volumeMounts = target?.volumeMounts?.filter(({ subPath, subPathExpr }) => !subPath && !subPathExpr);
    const added = { name, image, command: ["sleep", "infinity"], env, envFrom, securityContext, volumeMounts };
    await patch(`${objectPath(PODS, pod)}/ephemeralcontainers`, "strategic", {
      spec: { ephemeralContainers: [added] },
    });
    onAdded(name);
    return `${name} is added.`;
  };
  return (
    <Confirm verb="Debug" name={pod.metadata.name} run={run} onClose={onClose}>
      <p>
        A container with a shell joins the pod. It has the pod's network, and the volumes and environment of{" "}
        {target?.name}. It stays until the pod ends.
      </p>
      <TextField label="Image" isRequired value={image} onChange={setImage} description="It needs sh and sleep." />
    </Confirm>
  );
}
