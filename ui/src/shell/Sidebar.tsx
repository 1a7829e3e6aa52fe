/** The namespace, the search, the destinations and the user. */
import { ChevronsUpDown, CircleUser, FolderOpen, LogOut, Search } from "lucide-react";
import * as Aria from "react-aria-components";
import { Link, useLocation } from "wouter";
import { useAsync } from "../api/hooks";
import { Menu } from "../components";
import { useNamespace } from "../session/namespace";
import { signOut, userName } from "../session/session";
import logo from "./logo.svg";
import { NAVIGATION } from "./navigation";
import { THEME_COMMANDS } from "./theme";

/** What can lie above the page. */
export type Overlay = "palette" | "namespace" | "drawer" | undefined;

/** The console's name and mark. */
export function Brand() {
  return (
    <Link href="/" className="brand">
      <img src={logo} alt="" width={24} height={24} />
      Coracle
    </Link>
  );
}

/** The sidebar's content; on a narrow screen it is in a drawer. */
export function Sidebar({ onOverlay }: { onOverlay: (overlay: Overlay) => void }) {
  const [location] = useLocation();
  const namespace = useNamespace() || "All namespaces";
  const user = useAsync("user", userName).value ?? "…";
  return (
    <div className="sidebar">
      <Brand />
      <Aria.Button
        className="sidebar-entry namespace"
        aria-label={`Namespace: ${namespace}`}
        onPress={() => onOverlay("namespace")}
      >
        <FolderOpen />
        <span className="truncate">{namespace}</span>
        <ChevronsUpDown />
      </Aria.Button>
      <Aria.Button className="sidebar-entry" onPress={() => onOverlay("palette")}>
        <Search />
        <span>Search</span>
        <kbd>{/Mac|iP/.test(navigator.platform) ? "⌘ K" : "Ctrl K"}</kbd>
      </Aria.Button>
      <nav aria-label="Main">
        {NAVIGATION.map(({ heading, entries }) => (
          <div key={heading ?? ""}>
            {heading && <div className="sidebar-heading">{heading}</div>}
            {entries.map(({ label, route, icon: Icon }) => {
              const below = route === "/" ? "/applications/" : `${route}/`;
              const isCurrent = location === route || (route !== "/r" && location.startsWith(below));
              return (
                <Link
                  key={route}
                  href={route}
                  className="sidebar-entry"
                  aria-current={isCurrent ? "page" : undefined}
                  onClick={() => onOverlay(undefined)}
                >
                  <Icon />
                  {label}
                </Link>
              );
            })}
          </div>
        ))}
      </nav>
      <Menu entries={[...THEME_COMMANDS, { label: "Sign out", icon: LogOut, run: signOut }]}>
        <Aria.Button className="sidebar-entry" aria-label={`Signed in as ${user}`}>
          <CircleUser />
          <span className="truncate">{user}</span>
          <ChevronsUpDown />
        </Aria.Button>
      </Menu>
    </div>
  );
}
