/** Application actions: the workload's actions, plus a delete dialog that includes Services and routes. */
import { FileCode, ScrollText } from "lucide-react";
import { useState } from "react";
import { useLocation } from "wouter";
import { Actions } from "../actions/Actions";
import { Confirm } from "../actions/Confirm";
import { request } from "../api/client";
import { findByKind, useDiscovery } from "../api/discovery";
import { apiPath } from "../api/resources";
import { Checkbox } from "../components";
import { justDeployed } from "../wasm/DropTarget";
import { type Application, applicationKey, companionsOf } from "./application";
import { ReferenceLink } from "./links";

interface Props {
  application: Application;
  /** All applications in the namespace, used to detect shared Services and routes. */
  neighbors: readonly Application[];
}

/** The action buttons on the application page. */
export function ApplicationActions({ application, neighbors }: Props) {
  const { object, workload, pods } = application;
  const resource = findByKind(useDiscovery().resources, object);
  const stored = object.kind === "Pod" ? pods[0] : workload;
  if (!resource || !stored) return null;
  const renderDelete = (onClose: () => void) => (
    <Delete application={application} neighbors={neighbors} onClose={onClose} />
  );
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
      <Actions resource={resource} object={stored} renderDelete={renderDelete} />
    </>
  );
}

/**
 * Also deletes Services and routes, which have no owner and are not garbage collected. Shared ones are kept by default.
 */
function Delete({ application, neighbors, onClose }: Props & { onClose: () => void }) {
  const [, navigate] = useLocation();
  const { resources } = useDiscovery();
  const { object } = application;
  const [companions] = useState(() => companionsOf(application));
  const [shared] = useState(
    () =>
      new Set(
        neighbors
          .filter((other) => other !== application)
          .flatMap(companionsOf)
          .map(applicationKey),
      ),
  );
  const [chosen, setChosen] = useState(companions.filter((companion) => !shared.has(applicationKey(companion))));
  const run = async () => {
    // Delete the workload last: that unmounts this dialog, which could then no longer show errors.
    for (const doomed of [...chosen.toReversed(), object]) {
      const resource = findByKind(resources, doomed);
      if (!resource) throw new Error(`The server does not recognize kind ${doomed.kind}.`);
      await request(apiPath(resource, doomed.namespace, doomed.name), {
        method: "DELETE",
        body: { propagationPolicy: "Background" },
      });
      setChosen((rest) => rest.filter((other) => other !== doomed));
    }
    justDeployed.set(undefined);
    navigate("/");
    return `${object.name} is being deleted.`;
  };
  return (
    <Confirm verb="Delete" name={object.name} danger run={run} onClose={onClose}>
      <p>
        The {object.kind} will be permanently deleted{object.kind === "Pod" ? "" : ", along with its pods"}.{" "}
        {companions.length > 0 && "Also delete:"}
      </p>
      {companions.map((companion) => (
        <Checkbox
          key={applicationKey(companion)}
          isSelected={chosen.includes(companion)}
          onChange={(isSelected) =>
            setChosen(companions.filter((other) => (other === companion ? isSelected : chosen.includes(other))))
          }
        >
          {`${companion.kind} ${companion.name}`}
          {shared.has(applicationKey(companion)) && <span className="muted"> (shared with another application)</span>}
        </Checkbox>
      ))}
    </Confirm>
  );
}
