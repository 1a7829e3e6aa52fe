/** The ownership graph, following the garbage collector's rules. */
import type { OwnerReference } from "kubernetes-types/meta/v1";
import type { Resource } from "../api/resources";
import type { Metadata } from "../api/types";

/** An object in the graph. `resource` is unset for owners that were not listed. */
export interface Member {
  kind: string;
  resource?: Resource;
  metadata: Metadata;
  state?: string;
}

/** An object and its dependents. */
export interface Branch {
  member: Member;
  children: Branch[];
}

/** Builds a tree of the object's transitive owners and dependents, excluding its siblings. */
export function familyOf(self: Member, members: Member[]): Branch[] {
  const byUid = new Map(members.map((member) => [member.metadata.uid, member]));
  const dependents = indexDependents(members);
  // Visit each object once, which also breaks reference cycles.
  const seen = new Set([self.metadata.uid]);
  const isNew = (uid: string) => !seen.has(uid) && seen.add(uid);
  const down = (member: Member): Branch => {
    const children = (dependents.get(member.metadata.uid) ?? []).filter(({ metadata }) => isNew(metadata.uid));
    const newestFirst = (a: Member, b: Member) =>
      (b.metadata.creationTimestamp ?? "").localeCompare(a.metadata.creationTimestamp ?? "");
    return { member, children: children.sort(newestFirst).map(down) };
  };
  const up = (branch: Branch): Branch[] => {
    const owners = (branch.member.metadata.ownerReferences ?? []).filter(({ uid }) => isNew(uid));
    if (owners.length === 0) return [branch];
    return owners.flatMap((owner) => up({ member: byUid.get(owner.uid) ?? unlisted(owner), children: [branch] }));
  };
  return up(down(byUid.get(self.metadata.uid) ?? self));
}

/** Returns the objects that are garbage collected when the object with this UID is deleted. */
export function collectedWith(uid: string, members: Member[]): Member[] {
  const dependents = indexDependents(members);
  const gone = new Set([uid]);
  const collected: Member[] = [];
  // Set iterators also visit elements added during iteration.
  for (const owner of gone) {
    for (const member of dependents.get(owner) ?? []) {
      const { uid, ownerReferences = [] } = member.metadata;
      if (gone.has(uid) || !ownerReferences.every((reference) => gone.has(reference.uid))) continue;
      gone.add(uid);
      collected.push(member);
    }
  }
  return collected;
}

/** Returns all objects in the trees. */
export function flatten(branches: Branch[]): Member[] {
  return branches.flatMap(({ member, children }) => [member, ...flatten(children)]);
}

function indexDependents(members: Member[]): Map<string, Member[]> {
  const index = new Map<string, Member[]>();
  for (const member of members) {
    for (const { uid } of member.metadata.ownerReferences ?? []) {
      if (!index.get(uid)?.push(member)) index.set(uid, [member]);
    }
  }
  return index;
}

function unlisted({ kind, name, uid }: OwnerReference): Member {
  return { kind, metadata: { name, uid } };
}
