/** The application shell: sidebar, global keyboard shortcuts and banners. */
import "./shell.css";
import { Menu as MenuIcon, Search } from "lucide-react";
import { type ReactNode, useEffect, useRef, useState } from "react";
import { useLocation } from "wouter";
import { useCan } from "../api/access";
import { refreshDiscovery } from "../api/discovery";
import { PODS } from "../api/resources";
import { disconnected } from "../api/watch";
import { Button, lazyComponent, Notice, Toaster } from "../components";
import { useGrantedAppNames } from "../releases/grantedApps";
import { useNamespace } from "../session/namespace";
import { useStore } from "../store";
import { DropTarget } from "../wasm/DropTarget";
import { ErrorBoundary } from "./ErrorBoundary";
import { Brand, type Overlay, Sidebar } from "./Sidebar";

const Overlays = lazyComponent(() => import("./Overlays"), null);
/** Delay before preloading overlays, so that no keystrokes are lost when the palette first opens. */
const PRELOAD_MS = 800;

/** Wraps `children` in the application layout. */
export function Shell({ children }: { children: ReactNode }) {
  const [overlay, setOverlay] = useState<Overlay>();
  const [location] = useLocation();
  const main = useRef<HTMLElement>(null);
  useEffect(() => {
    void refreshDiscovery();
    const timer = setTimeout(Overlays.preload, PRELOAD_MS);
    return () => clearTimeout(timer);
  }, []);
  useShortcuts(setOverlay);
  // biome-ignore lint/correctness/useExhaustiveDependencies: scroll to the top on every navigation
  useEffect(() => {
    // The focused link may have been unmounted with the previous view.
    const isFocusLost = document.activeElement === document.body;
    // Scrolling and focusing force a layout, so defer them to the next frame.
    const frame = requestAnimationFrame(() => {
      main.current?.scrollTo(0, 0);
      if (isFocusLost && !document.activeElement?.closest("main, [role=dialog]")) main.current?.focus();
    });
    return () => cancelAnimationFrame(frame);
  }, [location]);
  return (
    <div className="shell">
      <button type="button" className="skip button primary" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <header className="topbar">
        <Button variant="quiet" icon={MenuIcon} aria-label="Navigation" onPress={() => setOverlay("drawer")} />
        <Brand />
        <Button variant="quiet" icon={Search} aria-label="Search" onPress={() => setOverlay("palette")} />
      </header>
      <aside>
        <Sidebar onOverlay={setOverlay} />
      </aside>
      <div className="content">
        <Banners onChooseNamespace={() => setOverlay("namespace")} />
        <main ref={main} tabIndex={0}>
          <ErrorBoundary location={location}>{children}</ErrorBoundary>
        </main>
      </div>
      {overlay && <Overlays overlay={overlay} onOverlay={setOverlay} />}
      <DropTarget />
      <Toaster />
    </div>
  );
}

function Banners({ onChooseNamespace }: { onChooseNamespace: () => void }) {
  const namespace = useNamespace();
  const hasNoGrantedApps = useGrantedAppNames(namespace)?.length === 0;
  const isDenied = useCan("list", PODS, { namespace }) === false && hasNoGrantedApps;
  return (
    <div className="banners">
      {useStore(disconnected) > 0 && (
        <Notice tone="warn">
          Lost connection to the cluster. Data may be out of date. If you connected through <code>coracle ui</code> port
          forwarding, check that the command is still running. Reconnecting…
        </Notice>
      )}
      {isDenied && (
        <Notice tone="info">
          <div className="row">
            {namespace
              ? `You do not have permission to view pods in ${namespace}.`
              : "You do not have access to all namespaces."}
            <Button onPress={onChooseNamespace}>Choose a namespace</Button>
          </div>
        </Notice>
      )}
    </div>
  );
}

function useShortcuts(setOverlay: (overlay: Overlay) => void): void {
  useEffect(() => {
    const onKeyDown = (event: KeyboardEvent) => {
      if (event.defaultPrevented || !(event.target instanceof Element)) return;
      if (event.key === "k" && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        // Do not steal focus from an open dialog.
        if (!document.querySelector(".modal")) setOverlay("palette");
      } else if (
        event.key === "/" &&
        !event.target.closest("input, textarea, select, [contenteditable], [role=dialog]")
      ) {
        event.preventDefault();
        document.querySelector<HTMLElement>("main .search-field input")?.focus();
      }
    };
    window.addEventListener("keydown", onKeyDown);
    return () => window.removeEventListener("keydown", onKeyDown);
  }, [setOverlay]);
}
