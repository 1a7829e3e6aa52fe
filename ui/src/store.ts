/** External state that React components can subscribe to. */
import { useSyncExternalStore } from "react";

/** A value with subscribers. */
export class Store<T> {
  private readonly listeners = new Set<() => void>();

  constructor(private value: T) {}

  readonly get = (): T => this.value;

  readonly set = (value: T): void => {
    this.value = value;
    for (const listener of [...this.listeners]) listener();
  };

  /** Returns an unsubscribe function. */
  readonly subscribe = (listener: () => void): (() => void) => {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  };
}

/** Returns a store's value and rerenders the component when it changes. */
export function useStore<T>(store: Store<T>): T {
  return useSyncExternalStore(store.subscribe, store.get);
}

/** Creates a string store backed by browser storage. Setting an empty string removes the entry. */
export function persistedStore(area: "sessionStorage" | "localStorage", key: string): Store<string> {
  // Unit tests have no window.
  const storage = typeof window === "undefined" ? undefined : window[area];
  const store = new Store(storage?.getItem(key) ?? "");
  store.subscribe(() => (store.get() ? storage?.setItem(key, store.get()) : storage?.removeItem(key)));
  return store;
}
