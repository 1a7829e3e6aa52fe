/** The namespace that the user has chosen for all views. */
import { persisted, useStore } from "../store";

/** Empty for all namespaces. */
export const namespace = persisted("sessionStorage", "coracle.namespace");

/** The chosen namespace; empty for all. */
export function useNamespace(): string {
  return useStore(namespace);
}
