/** The tabs of an object's page. */
import type { ComponentType } from "react";
import type { DiscoveredResource } from "../api/discovery";
import { resourceId } from "../api/resources";
import { podsOf } from "../api/selectors";
import type { KubeObject } from "../api/types";
import { deferred } from "../components";
import { LogsTab } from "../logs/LogsTab";
import { RelatedTab } from "../related/RelatedTab";
import { EventsTab } from "./EventsTab";
import { SummaryTab } from "./SummaryTab";

/** What every tab, card and action is given. */
export interface ObjectProps {
  resource: DiscoveredResource;
  object: KubeObject;
}

/** One tab. */
export interface Tab {
  /** The last part of its route; empty for the first tab. */
  id: string;
  label: string;
  component: ComponentType<ObjectProps>;
  /** For which objects it is offered; by default for all. */
  applies?: (props: ObjectProps) => boolean;
  /** It is as high as the window, and scrolls by itself. */
  fill?: boolean;
}

const is = (id: string) => (props: ObjectProps) => resourceId(props.resource) === id;

/** In the order in which they are shown. */
export const TABS: Tab[] = [
  { id: "", label: "Summary", component: SummaryTab },
  {
    id: "logs",
    label: "Logs",
    component: LogsTab,
    applies: (props) => is("pods")(props) || podsOf(props.resource, props.object) !== undefined,
    fill: true,
  },
  {
    id: "terminal",
    label: "Terminal",
    component: deferred(() => import("../terminal/TerminalTab")),
    applies: is("pods"),
    fill: true,
  },
  { id: "events", label: "Events", component: EventsTab },
  { id: "related", label: "Related", component: RelatedTab },
  { id: "yaml", label: "YAML", component: deferred(() => import("../editor/YamlTab")), fill: true },
];
