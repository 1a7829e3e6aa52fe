/** The delete dialog, which previews the dependents that are deleted with an object. */
import { useState } from "react";
import { useLocation } from "wouter";
import { request } from "../api/client";
import { useAsync } from "../api/hooks";
import { listRoute, objectPath, resourceId } from "../api/resources";
import { Checkbox, Notice, TextField } from "../components";
import { pluralTitle } from "../lists/columns";
import type { ObjectProps } from "../objects/tabs";
import { cascadingDeletions, type GraphObject } from "../related/ownership";
import { scan } from "../related/scan";
import { AffectedObjects } from "./AffectedObjects";
import { type ActionProps, ConfirmDialog } from "./ConfirmDialog";

const CRD_RESOURCE = "customresourcedefinitions.apiextensions.k8s.io";
/** Maximum number of names listed per kind. */
const MAX_NAMES = 4;

/** Warnings, by resource, for deletions that also remove objects other than the listed dependents. */
const WARNINGS: Record<string, string> = {
  persistentvolumeclaims: "The bound volume and its data will also be deleted, unless the reclaim policy is Retain.",
  nodes: "Pods on this node will also be deleted. Drain the node first to evict them gracefully.",
};

/** Deleting a namespace or CRD deletes all of its objects, so the user must type its name to confirm. */
export function DeleteDialog({ resource, object, onClose }: ActionProps) {
  const [, navigate] = useLocation();
  const { name, uid, ownerReferences } = object.metadata;
  const id = resourceId(resource);
  const requiresName = id === "namespaces" || id === CRD_RESOURCE;
  const dependents = useAsync(uid, () => findDependents({ resource, object }));
  const members = dependents.value?.members ?? [];
  const [orphan, setOrphan] = useState(false);
  const [input, setInput] = useState("");
  const controller = ownerReferences?.find((owner) => owner.controller);
  const run = async () => {
    const body = { propagationPolicy: orphan ? "Orphan" : "Background", preconditions: { uid } };
    await request(objectPath(resource, object), { method: "DELETE", body });
    navigate(listRoute(resource));
    return `${name} is being deleted.`;
  };
  return (
    <ConfirmDialog
      verb="Delete"
      name={name}
      danger
      isDisabled={dependents.loading || (requiresName && input !== name)}
      run={run}
      onClose={onClose}
    >
      <p role="status">
        This {resource.kind} will be permanently deleted. {dependents.loading && "Checking for dependents…"}
        {dependents.value && members.length === 0 && !WARNINGS[id] && "It has no dependents."}
        {members.length > 0 &&
          (orphan ? "These dependents will be orphaned:" : "These dependents will also be deleted:")}
      </p>
      {members.length > 0 && <AffectedObjects label="Dependents" entries={byKind(members)} />}
      {(dependents.error || dependents.value?.incomplete) && (
        <p className="muted">This list may be incomplete because some resource types could not be listed.</p>
      )}
      {WARNINGS[id] && <Notice tone="warn">{WARNINGS[id]}</Notice>}
      {controller && (
        <Notice tone="info">
          The {controller.kind} {controller.name} may create a replacement.
        </Notice>
      )}
      {members.length > 0 && !requiresName && (
        <Checkbox isSelected={orphan} onChange={setOrphan}>
          Keep dependents
        </Checkbox>
      )}
      {requiresName && (
        <TextField label={`Type ${name} to confirm`} value={input} onChange={setInput} autoComplete="off" />
      )}
    </ConfirmDialog>
  );
}

async function findDependents({ resource, object: { metadata } }: ObjectProps) {
  if (resourceId(resource) === "namespaces") return scan(metadata.name);
  // A CRD's name is the ID of the resource it defines.
  if (resourceId(resource) === CRD_RESOURCE) return scan(undefined, (kind) => resourceId(kind) === metadata.name);
  const { members, incomplete } = await scan(metadata.namespace);
  return { members: cascadingDeletions(metadata.uid, members), incomplete };
}

function byKind(members: GraphObject[]): [string, string][] {
  return [...new Set(members.map(({ resource }) => resource))].flatMap((resource): [string, string][] => {
    if (!resource) return [];
    const names = members.filter((member) => member.resource === resource).map(({ metadata }) => metadata.name);
    const listed = names.slice(0, MAX_NAMES).join(", ") + (names.length > MAX_NAMES ? ", …" : "");
    return [[`${names.length} ${names.length === 1 ? resource.kind : pluralTitle(resource)}`, listed]];
  });
}
