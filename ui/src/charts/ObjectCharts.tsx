/** Charts for pod, node, namespace and route pages. */
import { type Resource, resourceId } from "../api/resources";
import type { KubeObject } from "../api/types";
import type { SeriesKind } from "./history";
import { MetricsNotice, RangeSelect, TrafficCharts, UsageCharts } from "./panels";
import { useMetrics } from "./useMetrics";

const SERIES_KINDS: Record<string, SeriesKind> = {
  pods: "pod",
  nodes: "node",
  namespaces: "namespace",
  "ingresses.networking.k8s.io": "route",
  "httproutes.gateway.networking.k8s.io": "route",
  "grpcroutes.gateway.networking.k8s.io": "route",
};

interface Props {
  resource: Resource;
  object: KubeObject;
}

/** Renders nothing for kinds without metrics. */
export function ObjectCharts(props: Props) {
  const kind = SERIES_KINDS[resourceId(props.resource)];
  return kind ? <Charts {...props} kind={kind} /> : null;
}

function Charts({ kind, resource, object }: Props & { kind: SeriesKind }) {
  const { name, namespace } = object.metadata;
  const metrics = useMetrics([kind], kind === "namespace" ? name : namespace, name);
  const { history } = metrics;
  const series = history.select(kind, ({ routeKind = resource.kind }) => routeKind === resource.kind);
  const Panel = kind === "route" ? TrafficCharts : UsageCharts;
  return (
    <>
      <RangeSelect />
      <MetricsNotice metrics={metrics} />
      {!metrics.denied && <Panel history={history} series={series} />}
    </>
  );
}
