/** The tabs of an object's page. */
import type { ComponentType } from "react";
import type { DiscoveredResource } from "../api/discovery";
import { resourceId } from "../api/resources";
import { podListOptions } from "../api/selectors";
import type { KubeObject } from "../api/types";
import { lazyComponent } from "../components";
import { LogsTab } from "../logs/LogsTab";
import { RelatedTab } from "../related/RelatedTab";
import { EventsTab } from "./EventsTab";
import { SummaryTab } from "./SummaryTab";

/** Props passed to every tab, card and action. */
export interface ObjectProps {
  resource: DiscoveredResource;
  object: KubeObject;
}

/** A tab definition. */
export interface Tab {
  /** The last route segment. Empty for the default tab. */
  id: string;
  label: string;
  component: ComponentType<ObjectProps>;
  /** Whether to show the tab for an object. Defaults to always. */
  applies?: (props: ObjectProps) => boolean;
  /** Fills the viewport height. The tab handles its own scrolling. */
  fill?: boolean;
}

const is = (id: string) => (props: ObjectProps) => resourceId(props.resource) === id;

/** All tabs, in display order. */
export const TABS: Tab[] = [
  { id: "", label: "Summary", component: SummaryTab },
  {
    id: "logs",
    label: "Logs",
    component: LogsTab,
    applies: (props) => is("pods")(props) || podListOptions(props.resource, props.object) !== undefined,
    fill: true,
  },
  {
    id: "terminal",
    label: "Terminal",
    component: lazyComponent(() => import("../terminal/TerminalTab")),
    applies: is("pods"),
    fill: true,
  },
  {
    id: "profile",
    label: "Profile",
    component: lazyComponent(() => import("../profile/ProfileTab")),
    applies: is("pods"),
  },
  { id: "events", label: "Events", component: EventsTab },
  { id: "related", label: "Related", component: RelatedTab },
  { id: "yaml", label: "YAML", component: lazyComponent(() => import("../editor/YamlTab")), fill: true },
];
