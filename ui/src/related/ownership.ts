/** The ownership graph, following the garbage collector's rules. */
import type { OwnerReference } from "kubernetes-types/meta/v1";
import type { Resource } from "../api/resources";
import type { Metadata } from "../api/types";

/** An object in the graph. `resource` is unset for owners that were not listed. */
export interface GraphObject {
  kind: string;
  resource?: Resource;
  metadata: Metadata;
  state?: string;
}

/** An object and its dependents. */
export interface TreeNode {
  member: GraphObject;
  children: TreeNode[];
}

/** Builds a tree of the object's transitive owners and dependents, excluding its siblings. */
export function ownershipTree(self: GraphObject, members: GraphObject[]): TreeNode[] {
  const byUid = new Map(members.map((member) => [member.metadata.uid, member]));
  const dependents = indexDependents(members);
  // Visit each object once, which also breaks reference cycles.
  const seen = new Set([self.metadata.uid]);
  const isNew = (uid: string) => !seen.has(uid) && seen.add(uid);
  const down = (member: GraphObject): TreeNode => {
    const children = (dependents.get(member.metadata.uid) ?? []).filter(({ metadata }) => isNew(metadata.uid));
    const newestFirst = (a: GraphObject, b: GraphObject) =>
      (b.metadata.creationTimestamp ?? "").localeCompare(a.metadata.creationTimestamp ?? "");
    return { member, children: children.sort(newestFirst).map(down) };
  };
  const up = (branch: TreeNode): TreeNode[] => {
    const owners = (branch.member.metadata.ownerReferences ?? []).filter(({ uid }) => isNew(uid));
    if (owners.length === 0) return [branch];
    return owners.flatMap((owner) => up({ member: byUid.get(owner.uid) ?? unlisted(owner), children: [branch] }));
  };
  return up(down(byUid.get(self.metadata.uid) ?? self));
}

/** Returns the objects that are garbage collected when the object with this UID is deleted. */
export function cascadingDeletions(uid: string, members: GraphObject[]): GraphObject[] {
  const dependents = indexDependents(members);
  const deleted = new Set([uid]);
  const collected: GraphObject[] = [];
  // Set iterators also visit elements added during iteration.
  for (const owner of deleted) {
    for (const member of dependents.get(owner) ?? []) {
      const { uid, ownerReferences = [] } = member.metadata;
      if (deleted.has(uid) || !ownerReferences.every((reference) => deleted.has(reference.uid))) continue;
      deleted.add(uid);
      collected.push(member);
    }
  }
  return collected;
}

/** Returns all objects in the trees. */
export function flatten(branches: TreeNode[]): GraphObject[] {
  return branches.flatMap(({ member, children }) => [member, ...flatten(children)]);
}

function indexDependents(members: GraphObject[]): Map<string, GraphObject[]> {
  const index = new Map<string, GraphObject[]>();
  for (const member of members) {
    for (const { uid } of member.metadata.ownerReferences ?? []) {
      if (!index.get(uid)?.push(member)) index.set(uid, [member]);
    }
  }
  return index;
}

function unlisted({ kind, name, uid }: OwnerReference): GraphObject {
  return { kind, metadata: { name, uid } };
}
