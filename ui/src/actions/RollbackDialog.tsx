/** The rollback dialog: `kubectl rollout undo` with a diff preview. */
import type { Deployment } from "kubernetes-types/apps/v1";
import { useState } from "react";
import { patch } from "../api/client";
import { useList } from "../api/hooks";
import { CONTROLLER_REVISIONS, objectPath, REPLICA_SETS } from "../api/resources";
import { podListOptions } from "../api/selectors";
import { ErrorNotice, formatAge, Loading, lazyComponent, Select } from "../components";
import { type ActionProps, ConfirmDialog } from "./ConfirmDialog";
import { getRevisions, type Revision, type RevisionSource } from "./revisions";
import { isPaused, PausedNotice } from "./workloads";

const Diff = lazyComponent(() => import("../editor/Diff"));

/** Lists previous revisions, newest first, and rolls back to the selected one. */
export function RollbackDialog({ resource, object, onClose }: ActionProps) {
  const { name, uid } = object.metadata;
  const sources = useList<RevisionSource>(
    resource.kind === "Deployment" ? REPLICA_SETS : CONTROLLER_REVISIONS,
    podListOptions(resource, object),
  );
  const earlier = getRevisions(uid, sources.items).slice(1);
  const [selected, setSelected] = useState("");
  const target = earlier.find(({ number }) => String(number) === selected) ?? earlier[0];
  const run = async () => {
    await patch(objectPath(resource, object), "json", [
      { op: "replace", path: "/spec/template", value: target?.template },
    ]);
    return `${name} is rolling back to revision ${target?.number}.`;
  };
  return (
    <ConfirmDialog
      verb="Roll back"
      name={name}
      wide
      isDisabled={!target || isPaused(object)}
      run={run}
      onClose={onClose}
    >
      <ErrorNotice error={sources.error} action="list revisions" />
      {sources.loading && <Loading />}
      {!sources.loading && !sources.error && !target && <p>No previous revisions found.</p>}
      {target && (
        <>
          <Select
            label="To revision"
            showLabel
            value={String(target.number)}
            onChange={setSelected}
            options={earlier.map((revision) => ({ id: String(revision.number), label: describe(revision) }))}
          />

          <Diff before={(object as Deployment).spec?.template} after={target.template} />
        </>
      )}
      <PausedNotice object={object} />
    </ConfirmDialog>
  );
}

function describe({ number, created = "", cause, template }: Revision): string {
  const images = template.spec?.containers.map(({ image }) => image).join(", ");
  return `${number} · ${formatAge(Date.now() - Date.parse(created))} ago · ${cause ?? images}`;
}
