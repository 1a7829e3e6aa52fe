/** The selected namespace, shared by all views. */
import { persisted, useStore } from "../store";

/** Empty for all namespaces. */
export const namespace = persisted("sessionStorage", "coracle.namespace");

/** Returns the selected namespace, or an empty string for all namespaces. */
export function useNamespace(): string {
  return useStore(namespace);
}
