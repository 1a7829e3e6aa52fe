/** The selected namespace, shared by all views. */
import { persistedStore, useStore } from "../store";

/** The selected namespace, or an empty string for all namespaces. */
export const namespace = persistedStore("sessionStorage", "coracle.namespace");

/** Returns the selected namespace, or an empty string for all namespaces. */
export function useNamespace(): string {
  return useStore(namespace);
}
