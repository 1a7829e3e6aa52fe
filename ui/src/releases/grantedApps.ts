/** The Apps of a user who cannot list them, such as the holder of an access token for one application. */
import { useMemo } from "react";
import { grantedNames, useCan } from "../api/access";
import { nameSelector, useAsync, useWatches, watchSpec } from "../api/hooks";
import { APPS } from "../api/resources";
import type { AppObject } from "./types";

/** Each App takes one watch. Further ones are not shown. */
const MAX_APPS = 20;
const NONE: never[] = [];

/** Returns the names of the user's Apps. Empty if the user can list all Apps, and undefined while loading. */
export function useGrantedAppNames(namespace: string): string[] | undefined {
  const canList = useCan("list", APPS, { namespace: namespace || undefined });
  const isLimited = canList === false && namespace !== "";
  const { value, loading } = useAsync(isLimited ? namespace : undefined, () => grantedNames(APPS, namespace));
  if (canList === undefined || loading) return undefined;
  return value ?? NONE;
}

/** Watches the named Apps, and omits those that do not exist. Returns undefined while loading. */
export function useAppsByName(namespace: string, names: readonly string[] = NONE): AppObject[] | undefined {
  const specs = names
    .slice(0, MAX_APPS)
    .map((name) => watchSpec(APPS, "objects", { namespace, fieldSelector: nameSelector(name) }));
  const lists = useWatches<AppObject>(specs);
  return useMemo(
    () => (lists.some(({ loading }) => loading) ? undefined : lists.flatMap(({ items }) => items)),
    [lists],
  );
}
