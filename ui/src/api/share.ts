/** Structural sharing: pods of one workload, and versions of one object, are nearly alike and need not be kept twice. */

/** Puts the parts of `like` in the place of equal parts of `fresh`, which was just parsed. Neither may be changed later. */
export function share<T>(fresh: T, like: unknown): T {
  if (fresh === like || !isComposite(fresh) || !isComposite(like) || Array.isArray(fresh) !== Array.isArray(like)) {
    // Of two equal strings, too, one is enough.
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
