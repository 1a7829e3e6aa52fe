/** The rollback dialog: `kubectl rollout undo` with a diff preview. */
import type { Deployment } from "kubernetes-types/apps/v1";
import { useState } from "react";
import { patch } from "../api/client";
import { useList } from "../api/hooks";
import { CONTROLLER_REVISIONS, objectPath, REPLICA_SETS } from "../api/resources";
import { podsOf } from "../api/selectors";
import { deferred, ErrorNotice, formatAge, Loading, Select } from "../components";
import { type ActionProps, Confirm } from "./Confirm";
import { type Revision, type RevisionHolder, revisionsOf } from "./revisions";
import { isPaused, Paused } from "./workloads";

const Diff = deferred(() => import("../editor/Diff"));

/** Lists previous revisions, newest first, and rolls back to the selected one. */
export function RollBack({ resource, object, onClose }: ActionProps) {
  const { name, uid } = object.metadata;
  const holders = useList<RevisionHolder>(
    resource.kind === "Deployment" ? REPLICA_SETS : CONTROLLER_REVISIONS,
    podsOf(resource, object),
  );
  const earlier = revisionsOf(uid, holders.items).slice(1);
  const [chosen, setChosen] = useState("");
  const target = earlier.find(({ number }) => String(number) === chosen) ?? earlier[0];
  const run = async () => {
    await patch(objectPath(resource, object), "json", [
      { op: "replace", path: "/spec/template", value: target?.template },
    ]);
    return `${name} is rolling back to revision ${target?.number}.`;
  };
  return (
    <Confirm verb="Roll back" name={name} wide isDisabled={!target || isPaused(object)} run={run} onClose={onClose}>
      <ErrorNotice error={holders.error} action="list revisions" />
      {holders.loading && <Loading />}
      {!holders.loading && !holders.error && !target && <p>No previous revisions found.</p>}
      {target && (
        <>
          <Select
            label="To revision"
            showLabel
            value={String(target.number)}
            onChange={setChosen}
            options={earlier.map((revision) => ({ id: String(revision.number), label: describe(revision) }))}
          />

          <Diff before={(object as Deployment).spec?.template} after={target.template} />
        </>
      )}
      <Paused object={object} />
    </Confirm>
  );
}

function describe({ number, created = "", cause, template }: Revision): string {
  const images = template.spec?.containers.map(({ image }) => image).join(", ");
  return `${number} · ${formatAge(Date.now() - Date.parse(created))} ago · ${cause ?? images}`;
}
