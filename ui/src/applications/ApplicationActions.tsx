/** What can be done to an application: the actions of its workload, and deleting it with what leads to it. */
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
  /** All of its namespace, with which it may share Services and routes. */
  neighbours: readonly Application[];
}

/** The buttons of an application's page. */
export function ApplicationActions({ application, neighbours }: Props) {
  const { object, workload, pods } = application;
  const resource = findByKind(useDiscovery().resources, object);
  const stored = object.kind === "Pod" ? pods[0] : workload;
  if (!resource || !stored) return null;
  const renderDelete = (onClose: () => void) => (
    <Delete application={application} neighbours={neighbours} onClose={onClose} />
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

/** Services and routes have no owner, so nothing else would take them along. Those that others use stay by default. */
function Delete({ application, neighbours, onClose }: Props & { onClose: () => void }) {
  const [, navigate] = useLocation();
  const { resources } = useDiscovery();
  const { object } = application;
  const [companions] = useState(() => companionsOf(application));
  const [shared] = useState(
    () =>
      new Set(
        neighbours
          .filter((other) => other !== application)
          .flatMap(companionsOf)
          .map(applicationKey),
      ),
  );
  const [chosen, setChosen] = useState(companions.filter((companion) => !shared.has(applicationKey(companion))));
  const run = async () => {
    // The workload goes last: with it go this page and the place for a refusal.
    for (const doomed of [...chosen.toReversed(), object]) {
      const resource = findByKind(resources, doomed);
      if (!resource) throw new Error(`The server has no kind ${doomed.kind}.`);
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
        The {object.kind} is deleted for good{object.kind === "Pod" ? "" : ", with its pods"}.{" "}
        {companions.length > 0 && "These go along:"}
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
          {shared.has(applicationKey(companion)) && <span className="muted"> also leads to another application</span>}
        </Checkbox>
      ))}
    </Confirm>
  );
}
