/** Deletes an object, after showing what goes along. */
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
/** How many objects of one kind are named. */
const NAMES_MAX = 4;

/** What else is lost, though no reference says so. */
const WARNINGS: Record<string, string> = {
  persistentvolumeclaims: "Its volume and the data on it go too, unless the volume's reclaim policy is Retain.",
  nodes: "The pods that it runs are deleted too. Drain it first to move them in order.",
};

/** The dialog. A namespace or a definition takes all its objects along, so its name has to be typed. */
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
        This {resource.kind} is deleted for good. {along.loading && "Looking for what goes along…"}
        {along.value && members.length === 0 && !WARNINGS[id] && "Nothing else goes along."}
        {members.length > 0 && (orphan ? "These stay, without an owner:" : "These go along:")}
      </p>
      {members.length > 0 && <Affected label="Dependents" entries={byKind(members)} />}
      {(along.error || along.value?.incomplete) && (
        <p className="muted">There may be more, of kinds that you may not list.</p>
      )}
      {WARNINGS[id] && <Notice tone="warn">{WARNINGS[id]}</Notice>}
      {controller && (
        <Notice tone="info">
          The {controller.kind} {controller.name} may make another in its place.
        </Notice>
      )}
      {members.length > 0 && !holdsOthers && (
        <Checkbox isSelected={orphan} onChange={setOrphan}>
          Keep the dependents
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
  // A definition is named as the resource that it defines.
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
