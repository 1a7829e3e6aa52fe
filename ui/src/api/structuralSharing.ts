/**
 * Structural sharing. Saves memory because a workload's pods, and successive versions of an object, are nearly
 * identical.
 */

/** Replaces subtrees of the newly parsed `fresh` with equal subtrees of `previous`. Do not mutate either afterward. */
export function shareStructure<T>(fresh: T, previous: unknown): T {
  if (
    fresh === previous ||
    !isComposite(fresh) ||
    !isComposite(previous) ||
    Array.isArray(fresh) !== Array.isArray(previous)
  ) {
    // Deduplicate equal strings too.
    return (fresh === previous ? previous : fresh) as T;
  }
  const members: Record<string, unknown> = fresh;
  const names = Object.keys(members);
  let isEqual = names.length === Object.keys(previous).length;
  for (const name of names) {
    const isKnown = Object.hasOwn(previous, name);
    if (isKnown) members[name] = shareStructure(members[name], previous[name]);
    isEqual &&= isKnown && members[name] === previous[name];
  }
  return (isEqual ? previous : fresh) as T;
}

function isComposite(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}
