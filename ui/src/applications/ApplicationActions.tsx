/** Application actions: the workload's actions, plus a delete dialog that includes Services and routes. */
import { FileCode, ScrollText } from "lucide-react";
import { useState } from "react";
import { useLocation } from "wouter";
import { Actions } from "../actions/Actions";
import { ConfirmDialog } from "../actions/ConfirmDialog";
import { request } from "../api/client";
import { findByKind, useDiscovery } from "../api/discovery";
import { apiPath } from "../api/resources";
import { Checkbox } from "../components";
import { justDeployed } from "../wasm/DropTarget";
import { type Application, applicationKey, networkResources } from "./application";
import { ReferenceLink } from "./links";

interface Props {
  application: Application;
  /** All applications in the namespace, used to detect shared Services and routes. */
  siblings: readonly Application[];
}

/** The action buttons on the application page. */
export function ApplicationActions({ application, siblings }: Props) {
  const { object, app, workload, origin, pods } = application;
  // A user who cannot list Apps reaches their actions through the workload.
  const resource = findByKind(useDiscovery().resources, workload && !app ? origin.object : object);
  const stored = app ?? (object.kind === "Pod" ? pods[0] : workload);
  if (!resource || !stored) return null;
  const renderDelete = (onClose: () => void) => (
    <DeleteApplicationDialog application={application} siblings={siblings} onClose={onClose} />
  );
  const actions = <Actions resource={resource} object={stored} renderDelete={renderDelete} />;
  if (application.isWorkloadHidden) return actions;
  return (
    <>
      {object.kind !== "CronJob" && (
        <ReferenceLink className="button plain" to={object} tab="logs">
          <ScrollText /> Logs
        </ReferenceLink>
      )}
      <ReferenceLink className="button plain" to={object} tab="yaml">
        <FileCode /> YAML
      </ReferenceLink>
      {actions}
    </>
  );
}

/**
 * Also deletes Services and routes, which have no owner and are not garbage collected. Shared ones are kept by default.
 */
function DeleteApplicationDialog({ application, siblings, onClose }: Props & { onClose: () => void }) {
  const [, navigate] = useLocation();
  const { resources } = useDiscovery();
  const { object } = application;
  const [relatedObjects] = useState(() => networkResources(application));
  const [shared] = useState(
    () =>
      new Set(
        siblings
          .filter((other) => other !== application)
          .flatMap(networkResources)
          .map(applicationKey),
      ),
  );
  const [selected, setSelected] = useState(relatedObjects.filter((related) => !shared.has(applicationKey(related))));
  const run = async () => {
    // Delete the workload last: that unmounts this dialog, which could then no longer show errors.
    for (const target of [...selected.toReversed(), object]) {
      const resource = findByKind(resources, target);
      if (!resource) throw new Error(`The server does not recognize kind ${target.kind}.`);
      await request(apiPath(resource, target.namespace, target.name), {
        method: "DELETE",
        body: { propagationPolicy: "Background" },
      });
      setSelected((rest) => rest.filter((other) => other !== target));
    }
    justDeployed.set(undefined);
    navigate("/");
    return `${object.name} is being deleted.`;
  };
  return (
    <ConfirmDialog verb="Delete" name={object.name} danger run={run} onClose={onClose}>
      <p>
        The {object.kind} will be permanently deleted{object.kind === "Pod" ? "" : ", along with its pods"}.{" "}
        {relatedObjects.length > 0 && "Also delete:"}
      </p>
      {relatedObjects.map((related) => (
        <Checkbox
          key={applicationKey(related)}
          isSelected={selected.includes(related)}
          onChange={(isSelected) =>
            setSelected(relatedObjects.filter((other) => (other === related ? isSelected : selected.includes(other))))
          }
        >
          {`${related.kind} ${related.name}`}
          {shared.has(applicationKey(related)) && <span className="muted"> (shared with another application)</span>}
        </Checkbox>
      ))}
    </ConfirmDialog>
  );
}
