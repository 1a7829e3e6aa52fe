/** The sidebar: namespace picker, search, navigation and current user. */
import { ChevronsUpDown, CircleUser, FolderOpen, LogOut, Search } from "lucide-react";
import { Link, useLocation } from "wouter";
import { useAsync } from "../api/hooks";
import { Button } from "../components";
import { useNamespace } from "../session/namespace";
import { signOut, userName } from "../session/session";
import logo from "./logo.svg?inline";
import { useNavigation } from "./navigation";
import { useThemeSwitch } from "./theme";

/** The active overlay, if any. */
export type Overlay = "palette" | "namespace" | "drawer" | undefined;

/** The product name and logo. */
export function Brand() {
  return (
    <Link href="/" className="brand">
      <img src={logo} alt="" width={24} height={24} />
      Coracle
    </Link>
  );
}

/** The sidebar content, shown in a drawer on narrow screens. */
export function Sidebar({ onOverlay }: { onOverlay: (overlay: Overlay) => void }) {
  const [location] = useLocation();
  const namespace = useNamespace() || "All namespaces";
  const navigation = useNavigation();
  const theme = useThemeSwitch();
  const user = useAsync("user", userName).value ?? "…";
  return (
    <div className="sidebar">
      <Brand />
      <button
        type="button"
        className="sidebar-entry namespace"
        aria-label={`Namespace: ${namespace}`}
        onClick={() => onOverlay("namespace")}
      >
        <FolderOpen />
        <span className="truncate">{namespace}</span>
        <ChevronsUpDown />
      </button>
      <button type="button" className="sidebar-entry" onClick={() => onOverlay("palette")}>
        <Search />
        <span>Search</span>
        <kbd>{/Mac|iP/.test(navigator.platform) ? "⌘ K" : "Ctrl K"}</kbd>
      </button>
      <nav aria-label="Main">
        {navigation.map(({ heading, entries }) => (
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
      <div className="sidebar-user">
        <CircleUser />
        <span className="visually-hidden">Signed in as </span>
        <span className="truncate" title={user}>
          {user}
        </span>
        <Button variant="quiet" icon={theme.icon} aria-label={theme.label} onPress={theme.run} />
        <Button variant="quiet" icon={LogOut} aria-label="Sign out" onPress={signOut} />
      </div>
    </div>
  );
}
