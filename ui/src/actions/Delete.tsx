/** The delete dialog, which previews the dependents that are deleted with an object. */
import { useState } from "react";
import { useLocation } from "wouter";
import { request } from "../api/client";
import { useAsync } from "../api/hooks";
import { listRoute, objectPath, resourceId } from "../api/resources";
import { Checkbox, Notice, TextField } from "../components";
import { pluralTitle } from "../lists/columns";
import type { ObjectProps } from "../objects/tabs";
import { collectedWith, type Member } from "../related/ownership";
import { scan } from "../related/scan";
import { Affected } from "./Affected";
import { type ActionProps, Confirm } from "./Confirm";

const DEFINITIONS = "customresourcedefinitions.apiextensions.k8s.io";
/** Maximum number of names listed per kind. */
const NAMES_MAX = 4;

/** Side effects of deletion that owner references do not reveal. */
const WARNINGS: Record<string, string> = {
  persistentvolumeclaims: "The bound volume and its data will also be deleted, unless the reclaim policy is Retain.",
  nodes: "Pods on this node will also be deleted. Drain the node first to evict them gracefully.",
};

/** Deleting a namespace or CRD deletes all of its objects, so the user must type its name to confirm. */
export function Delete({ resource, object, onClose }: ActionProps) {
  const [, navigate] = useLocation();
  const { name, uid, ownerReferences } = object.metadata;
  const id = resourceId(resource);
  const holdsOthers = id === "namespaces" || id === DEFINITIONS;
  const along = useAsync(uid, () => goesAlong({ resource, object }));
  const members = along.value?.members ?? [];
  const [orphan, setOrphan] = useState(false);
  const [typed, setTyped] = useState("");
  const controller = ownerReferences?.find((owner) => owner.controller);
  const run = async () => {
    const body = { propagationPolicy: orphan ? "Orphan" : "Background", preconditions: { uid } };
    await request(objectPath(resource, object), { method: "DELETE", body });
    navigate(listRoute(resource));
    return `${name} is being deleted.`;
  };
  return (
    <Confirm
      verb="Delete"
      name={name}
      danger
      isDisabled={along.loading || (holdsOthers && typed !== name)}
      run={run}
      onClose={onClose}
    >
      <p role="status">
        This {resource.kind} will be permanently deleted. {along.loading && "Checking for dependents…"}
        {along.value && members.length === 0 && !WARNINGS[id] && "It has no dependents."}
        {members.length > 0 &&
          (orphan ? "These dependents will be orphaned:" : "These dependents will also be deleted:")}
      </p>
      {members.length > 0 && <Affected label="Dependents" entries={byKind(members)} />}
      {(along.error || along.value?.incomplete) && (
        <p className="muted">This list may be incomplete because some resource types could not be listed.</p>
      )}
      {WARNINGS[id] && <Notice tone="warn">{WARNINGS[id]}</Notice>}
      {controller && (
        <Notice tone="info">
          The {controller.kind} {controller.name} may create a replacement.
        </Notice>
      )}
      {members.length > 0 && !holdsOthers && (
        <Checkbox isSelected={orphan} onChange={setOrphan}>
          Keep dependents
        </Checkbox>
      )}
      {holdsOthers && (
        <TextField label={`Type ${name} to confirm`} value={typed} onChange={setTyped} autoComplete="off" />
      )}
    </Confirm>
  );
}

async function goesAlong({ resource, object: { metadata } }: ObjectProps) {
  if (resourceId(resource) === "namespaces") return scan(metadata.name);
  // A CRD's name is the ID of the resource it defines.
  if (resourceId(resource) === DEFINITIONS) return scan(undefined, (kind) => resourceId(kind) === metadata.name);
  const { members, incomplete } = await scan(metadata.namespace);
  return { members: collectedWith(metadata.uid, members), incomplete };
}

function byKind(members: Member[]): [string, string][] {
  return [...new Set(members.map(({ resource }) => resource))].flatMap((resource): [string, string][] => {
    if (!resource) return [];
    const names = members.filter((member) => member.resource === resource).map(({ metadata }) => metadata.name);
    const listed = names.slice(0, NAMES_MAX).join(", ") + (names.length > NAMES_MAX ? ", …" : "");
    return [[`${names.length} ${names.length === 1 ? resource.kind : pluralTitle(resource)}`, listed]];
  });
}
