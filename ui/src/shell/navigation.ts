/** Navigation entries for the sidebar and the command palette. */
import {
  Activity,
  Box,
  CalendarClock,
  Copy,
  Database,
  FileCog,
  FolderOpen,
  Globe,
  HardDrive,
  HeartPulse,
  KeyRound,
  Layers,
  LayoutDashboard,
  ListChecks,
  type LucideIcon,
  Network,
  ScrollText,
  Server,
  Shapes,
  Ticket,
} from "lucide-react";
import { useCan } from "../api/access";
import { PODS } from "../api/resources";
import { useGrantedAppNames } from "../releases/grantedApps";
import { useNamespace } from "../session/namespace";

/** A navigation link. */
export interface NavItem {
  label: string;
  route: string;
  icon: LucideIcon;
}

/** A group of navigation links. */
export interface NavSection {
  heading?: string;
  entries: NavItem[];
}

const APPLICATIONS: NavItem = { label: "Applications", route: "/", icon: LayoutDashboard };

const NAVIGATION: NavSection[] = [
  {
    entries: [
      APPLICATIONS,
      { label: "Logs", route: "/logs", icon: ScrollText },
      { label: "Events", route: "/r/events", icon: Activity },
      { label: "Access tokens", route: "/tokens", icon: Ticket },
    ],
  },
  {
    heading: "Workloads",
    entries: [
      { label: "Pods", route: "/r/pods", icon: Box },
      { label: "Deployments", route: "/r/deployments.apps", icon: Layers },
      { label: "StatefulSets", route: "/r/statefulsets.apps", icon: Database },
      { label: "DaemonSets", route: "/r/daemonsets.apps", icon: Copy },
      { label: "Jobs", route: "/r/jobs.batch", icon: ListChecks },
      { label: "CronJobs", route: "/r/cronjobs.batch", icon: CalendarClock },
    ],
  },
  {
    heading: "Network and data",
    entries: [
      { label: "Services", route: "/r/services", icon: Network },
      { label: "Ingresses", route: "/r/ingresses.networking.k8s.io", icon: Globe },
      { label: "ConfigMaps", route: "/r/configmaps", icon: FileCog },
      { label: "Secrets", route: "/r/secrets", icon: KeyRound },
      { label: "Volume claims", route: "/r/persistentvolumeclaims", icon: HardDrive },
    ],
  },
  {
    heading: "Cluster",
    entries: [
      { label: "Health", route: "/health", icon: HeartPulse },
      { label: "Nodes", route: "/r/nodes", icon: Server },
      { label: "Namespaces", route: "/r/namespaces", icon: FolderOpen },
      { label: "API resources", route: "/r", icon: Shapes },
    ],
  },
];

/** Returns the navigation links. A user who is limited to some Apps has no use for the other pages. */
export function useNavigation(): NavSection[] {
  const namespace = useNamespace();
  const canListPods = useCan("list", PODS, { namespace });
  const hasGrantedApps = Boolean(useGrantedAppNames(namespace)?.length);
  return hasGrantedApps && canListPods === false ? [{ entries: [APPLICATIONS] }] : NAVIGATION;
}

/** The icon of the list at `route`. */
export function routeIcon(route: string): LucideIcon {
  return NAVIGATION.flatMap(({ entries }) => entries).find((entry) => entry.route === route)?.icon ?? Shapes;
}
