/** Cordon, uncordon and drain. */
import type { Node, Pod } from "kubernetes-types/core/v1";
import { useEffect, useState } from "react";
import { patch } from "../api/client";
import { useAction, useList } from "../api/hooks";
import { NODES, objectPath, PODS } from "../api/resources";
import { podListOptions } from "../api/selectors";
import type { KubeObject, Stored } from "../api/types";
import { Button, Checkbox, Dialog, ErrorNotice, Loading, Notice } from "../components";
import { AffectedObjects } from "./AffectedObjects";
import { type ActionProps, ConfirmDialog } from "./ConfirmDialog";
import { evict, evictionWarning, isSkippedByDrain } from "./drain";

/** Whether a node is marked unschedulable. */
export function isCordoned(node: KubeObject): boolean {
  return (node as Node).spec?.unschedulable === true;
}

/** Cordons a node, or uncordons one that was cordoned when the dialog opened. */
export function CordonDialog({ object, onClose }: ActionProps) {
  const [cordon] = useState(!isCordoned(object));
  const { name } = object.metadata;
  const run = async () => {
    await setCordoned(object, cordon);
    return cordon ? `Cordoned ${name}.` : `Uncordoned ${name}.`;
  };
  return (
    <ConfirmDialog verb={cordon ? "Cordon" : "Uncordon"} name={name} run={run} onClose={onClose}>
      <p>
        {cordon
          ? "No new pods will be scheduled on this node. Existing pods keep running."
          : "New pods can be scheduled on this node again."}
      </p>
    </ConfirmDialog>
  );
}

/** Cordons a node and evicts its pods. The drain runs in the browser, so closing the dialog cancels it. */
export function DrainDialog({ object, onClose }: ActionProps) {
  const { name } = object.metadata;
  const pods = useList<Pod>(PODS, podListOptions(NODES, object));
  const podsToEvict = pods.items.filter((pod) => !isSkippedByDrain(pod));
  const [accepted, setAccepted] = useState(false);
  const [blocked, setBlocked] = useState<Record<string, string>>({});
  const [evicted, setEvicted] = useState(false);
  const [abort] = useState(() => new AbortController());
  useEffect(() => () => abort.abort(), [abort]);
  const action = useAction();
  const drain = async () => {
    await setCordoned(object, true);
    const block = (pod: Stored<Pod>) => (details: string) =>
      setBlocked((all) => ({ ...all, [pod.metadata.uid]: details }));
    await Promise.all(podsToEvict.map((pod) => evict(pod, abort.signal, block(pod))));
    setEvicted(true);
  };
  const isDrained = evicted && podsToEvict.length === 0;
  const needsForce = podsToEvict.some(evictionWarning);
  return (
    <Dialog title={`Drain ${name}`} onClose={onClose}>
      <p>
        Draining cordons the node and evicts its pods, respecting PodDisruptionBudgets. DaemonSet pods and static pods
        are not evicted.
      </p>
      {pods.loading && <Loading />}
      {podsToEvict.length > 0 && (
        <AffectedObjects
          label="Pods to evict"
          entries={podsToEvict.map((pod) => {
            const { namespace, name, uid, deletionTimestamp } = pod.metadata;
            return [
              `${namespace}/${name}`,
              deletionTimestamp ? "Terminating" : (blocked[uid] ?? evictionWarning(pod) ?? ""),
            ];
          })}
        />
      )}
      {needsForce && (
        <Checkbox isSelected={accepted} onChange={setAccepted}>
          Evict pods even if they have no controller, use emptyDir volumes or host runs
        </Checkbox>
      )}
      <ErrorNotice error={action.error ?? pods.error} action="drain this node" />
      {action.pending && (
        <Notice tone="info">Evicting pods. Closing this dialog cancels the drain and leaves the node cordoned.</Notice>
      )}
      {isDrained && <Notice tone="ok">{name} is drained.</Notice>}
      <div className="dialog-actions">
        <Button onPress={onClose}>{isDrained ? "Done" : "Cancel"}</Button>
        {!isDrained && (
          <Button
            variant="danger"
            isPending={action.pending}
            onPress={() => action.run(drain)}
            isDisabled={pods.loading || pods.error !== undefined || (needsForce && !accepted)}
          >
            Drain
          </Button>
        )}
      </div>
    </Dialog>
  );
}

function setCordoned(node: KubeObject, cordoned: boolean): Promise<unknown> {
  return patch(objectPath(NODES, node), "merge", { spec: { unschedulable: cordoned || null } });
}
