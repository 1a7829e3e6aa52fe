/** Components whose code is loaded when they are first shown. */
import { type ComponentType, type ReactNode, useEffect } from "react";
import { Store, useStore } from "../store";
import { Loading } from "./notices";

/** As `lazy`, with a fallback of its own and a way to fetch the code ahead. */
export function deferred<P extends object>(
  load: () => Promise<{ default: ComponentType<P> }>,
  fallback: ReactNode = <Loading />,
) {
  const loaded = new Store<{ default?: ComponentType<P>; error?: unknown }>({});
  const preload = () => void load().then(loaded.set, (error) => loaded.set({ error }));
  function Deferred(props: P) {
    const { default: Component, error } = useStore(loaded);
    useEffect(() => {
      if (!Component) preload();
    }, [Component]);
    if (error) throw error;
    return Component ? <Component {...props} /> : fallback;
  }
  return Object.assign(Deferred, { preload });
}
