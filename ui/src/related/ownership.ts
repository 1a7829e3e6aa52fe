/** Owners and dependents, as the garbage collector sees them. */
import type { OwnerReference } from "kubernetes-types/meta/v1";
import type { Resource } from "../api/resources";
import type { Metadata } from "../api/types";

/** An object of the graph. An owner that was not listed has no resource. */
export interface Member {
  kind: string;
  resource?: Resource;
  metadata: Metadata;
  state?: string;
}

/** A member with what is drawn to its right. */
export interface Branch {
  member: Member;
  children: Branch[];
}

/** The object's owners up to the topmost, and all its dependents. Siblings of the object are left out. */
export function familyOf(self: Member, members: Member[]): Branch[] {
  const byUid = new Map(members.map((member) => [member.metadata.uid, member]));
  const dependents = indexDependents(members);
  // Each object is drawn once, which also ends circles of references.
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

/** What is collected when the object `uid` is deleted: whatever then has no owner left. */
export function collectedWith(uid: string, members: Member[]): Member[] {
  const dependents = indexDependents(members);
  const gone = new Set([uid]);
  const collected: Member[] = [];
  // A Set's iterator also visits what is added meanwhile.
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

/** Every member of `branches`. */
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
