/**
 * Structural sharing. Saves memory because a workload's pods, and successive versions of an object, are nearly
 * identical.
 */

/** Replaces subtrees of the newly parsed `fresh` with equal subtrees of `previous`. Do not mutate either afterward. */
export function share<T>(fresh: T, like: unknown): T {
  if (fresh === like || !isComposite(fresh) || !isComposite(like) || Array.isArray(fresh) !== Array.isArray(like)) {
    // Deduplicate equal strings too.
    return (fresh === like ? like : fresh) as T;
  }
  const members: Record<string, unknown> = fresh;
  const names = Object.keys(members);
  let isEqual = names.length === Object.keys(like).length;
  for (const name of names) {
    const isKnown = Object.hasOwn(like, name);
    if (isKnown) members[name] = share(members[name], like[name]);
    isEqual &&= isKnown && members[name] === like[name];
  }
  return (isEqual ? like : fresh) as T;
}

function isComposite(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}
