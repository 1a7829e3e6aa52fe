/** Values that live outside React and that components follow. */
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

  /** Returns the function that ends the subscription. */
  readonly subscribe = (listener: () => void): (() => void) => {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  };
}

/** The current value of a store; the component renders again when it changes. */
export function useStore<T>(store: Store<T>): T {
  return useSyncExternalStore(store.subscribe, store.get);
}

/** A string that is kept in the browser's storage. The empty string is kept as no entry. */
export function persisted(area: "sessionStorage" | "localStorage", key: string): Store<string> {
  // Unit tests have no window.
  const storage = typeof window === "undefined" ? undefined : window[area];
  const store = new Store(storage?.getItem(key) ?? "");
  store.subscribe(() => (store.get() ? storage?.setItem(key, store.get()) : storage?.removeItem(key)));
  return store;
}
