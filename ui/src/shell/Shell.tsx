/** What surrounds every view: the sidebar, the keys that work everywhere, and what holds for the whole cluster. */
import "./shell.css";
import { Menu as MenuIcon, Search } from "lucide-react";
import { type ReactNode, useEffect, useRef, useState } from "react";
import { useLocation } from "wouter";
import { useCan } from "../api/access";
import { refreshDiscovery } from "../api/discovery";
import { PODS } from "../api/resources";
import { disconnected } from "../api/watch";
import { Button, deferred, Notice, Toaster } from "../components";
import { useNamespace } from "../session/namespace";
import { useStore } from "../store";
import { DropTarget } from "../wasm/DropTarget";
import { ErrorBoundary } from "./ErrorBoundary";
import { Brand, type Overlay, Sidebar } from "./Sidebar";

const Overlays = deferred(() => import("./Overlays"), null);
/** Their code is fetched once the first view is up, so that no key is lost when the palette opens. */
const PRELOAD_MS = 800;

/** The frame around `children`. */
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
  // biome-ignore lint/correctness/useExhaustiveDependencies: each new view starts at its top
  useEffect(() => {
    // The link that had the focus may be gone with the last view.
    const isFocusLost = document.activeElement === document.body;
    // Scrolling and focusing need a layout, which the frame needs anyway.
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
  const isDenied = useCan("list", PODS, { namespace }) === false;
  return (
    <div className="banners">
      {useStore(disconnected) > 0 && (
        <Notice tone="warn">
          The connection to the cluster is lost, so what you see may be old. If <code>coracle ui</code> forwarded it,
          that must still run. Trying again…
        </Notice>
      )}
      {isDenied && (
        <Notice tone="info">
          <div className="row">
            {namespace ? `You may not see what runs in ${namespace}.` : "Your rights do not cover all namespaces."}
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
        // An open dialog keeps the focus.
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
