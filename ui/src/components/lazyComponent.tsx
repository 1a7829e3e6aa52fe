/** Lazy-loaded components. */
import { type ComponentType, type ReactNode, useEffect } from "react";
import { Store, useStore } from "../store";
import { Loading } from "./notices";

/** Like `React.lazy`, with a built-in fallback and a `preload` method. */
export function lazyComponent<P extends object>(
  load: () => Promise<{ default: ComponentType<P> }>,
  fallback: ReactNode = <Loading />,
) {
  const loaded = new Store<{ default?: ComponentType<P>; error?: unknown }>({});
  const preload = () => void load().then(loaded.set, (error) => loaded.set({ error }));
  function LazyComponent(props: P) {
    const { default: Component, error } = useStore(loaded);
    useEffect(() => {
      if (!Component) preload();
    }, [Component]);
    if (error) throw error;
    return Component ? <Component {...props} /> : fallback;
  }
  return Object.assign(LazyComponent, { preload });
}
