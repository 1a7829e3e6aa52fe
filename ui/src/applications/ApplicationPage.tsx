/** The application page: problems, addresses, runs, releases, settings, traffic, modules and pods. */
import "./applications.css";
import { PackageOpen } from "lucide-react";
import { memo } from "react";
import { Link } from "wouter";
import { usePolled } from "../api/usePolled";
import { Chart } from "../charts/Chart";
import { MetricsNotice, RangeSelect, TrafficCharts, UsageCharts } from "../charts/panels";
import { COUNT } from "../charts/units";
import { HOUR_SECONDS, type Metrics, range, useMetrics } from "../charts/useMetrics";
import { Age, Badge, Card, DescriptionList, EmptyState, ErrorNotice, Loading, Page } from "../components";
import { ImageRules } from "../objects/ImageRules";
import { Rollout } from "../objects/Rollout";
import { AppTraffic } from "../releases/AppTraffic";
import { type App, appPath, lastChange } from "../releases/api";
import { LogsCard, PreviewNotice, ReleaseNotice, ReleasesCard, SettingsCard, Warnings } from "../releases/cards";
import { HostsCard, SchedulesCard, StatusCard } from "../releases/status";
import { isApp } from "../releases/types";
import { Runs } from "../runs/Runs";
import { useStore } from "../store";
import { justDeployed } from "../wasm/DropTarget";
import { Modules } from "../wasm/Modules";
import { ScaleToZero } from "../wasm/ScaleToZero";
import { ApplicationActions } from "./ApplicationActions";
import {
  type Application,
  type ApplicationState,
  applicationKey,
  applicationState,
  IDLE_TIME_ANNOTATION,
  networkResources,
  podNameMatcher,
  workloadKind,
} from "./application";
import { AddressLink, ReferenceLink } from "./links";
import { Pods } from "./Pods";
import { Problems } from "./Problems";
import { RequestForm } from "./RequestForm";
import { routeSeries } from "./traffic";
import { useAnalysis } from "./useAnalysis";

/** The route `/applications/NAMESPACE/KIND/NAME`. */
export default function ApplicationPage({ params }: { params: { namespace: string; kind: string; name: string } }) {
  const { namespace, name } = params;
  const key = applicationKey(params);
  const { applications, problems, loading, loadingApps, error } = useAnalysis(namespace);
  const metrics = useMetrics(["pod"], namespace);
  const isLastHour = useStore(range) === HOUR_SECONDS;
  const application = applications.find(({ object }) => applicationKey(object) === key);
  const { app, error: appError } = useApp(application);
  const parent = (
    <>
      <Link href="/">Applications</Link> / {namespace}
    </>
  );
  if (!application) {
    return (
      <Page title={name} parent={parent}>
        <ErrorNotice error={error} action={`list pods in ${namespace}`} />
        {loading || loadingApps || justDeployed.get()?.key === key ? (
          <Loading />
        ) : (
          !error && <EmptyState icon={PackageOpen} title="Application not found" />
        )}
      </Page>
    );
  }
  const { object, workload, pods, runners, routes, addresses, isWorkloadHidden } = application;
  // An App's own traffic requires no permission to read metrics, but covers only an hour.
  const hasAppCharts = isApp(object) && isLastHour;
  const state = applicationState(application);
  const idleTime = workload?.metadata.annotations?.[IDLE_TIME_ANNOTATION];
  const actions = (
    <>
      <RangeSelect />
      <ApplicationActions application={application} siblings={applications} />
    </>
  );
  const status = (
    <span role="status" aria-label="Status">
      <Badge tone={state.tone}>{state.label}</Badge>
    </span>
  );
  return (
    <Page key={key} title={name} parent={parent} status={status} actions={actions}>
      <ErrorNotice error={appError} action="view releases and settings" />
      {application.app && <PreviewNotice app={application.app} />}
      {app && <ReleaseNotice app={app} />}
      {app && <Warnings app={app} />}
      <Problems problems={problems.filter((problem) => problem.applications.includes(object))} detailed />
      <ImageRules pods={pods} />
      <div className="columns">
        {addresses.length > 0 && <Addresses application={application} app={app} />}
        {workload && idleTime !== undefined && <ScaleToZero workload={workload} state={state} idleTime={idleTime} />}
        <Details application={application} state={state} />
        {app && <StatusCard status={app.status} />}
        {app && <SettingsCard app={app} />}
      </div>
      {app?.status.type === "Job" && <Runs app={app} />}
      {app?.status.hosts && <AppTraffic path={appPath(app)} hasCharts={hasAppCharts} />}
      {routes.length > 0 && !hasAppCharts && <RouteCharts application={application} />}
      {app && <HostsCard status={app.status} />}
      {app && <SchedulesCard status={app.status} />}
      {app && <ReleasesCard app={app} />}
      {workload && workloadKind(application) === "DaemonSet" && <Rollout daemonSet={workload} />}
      <Pods pods={pods} />
      <Pods title="Runner pods" pods={runners} />
      {app && <LogsCard app={app} />}
      {!isWorkloadHidden && <PodCharts application={application} metrics={metrics} />}
      <Modules pods={pods} />
    </Page>
  );
}

/** Polls the applications API if the application is an App, and refreshes whenever the watched App changes. */
function useApp(application: Application | undefined) {
  const path = application && isApp(application.object) ? appPath(application.object) : undefined;
  const version = `${useStore(lastChange)?.count} ${application?.app?.metadata.resourceVersion}`;
  const { value, error } = usePolled<App>(path, version);
  // After navigating, the value belongs to the previous application until the first response.
  return { app: value && appPath(value) === path ? value : undefined, error };
}

function Addresses({ application, app }: { application: Application; app?: App }) {
  const service = application.services.find(({ spec }) => spec.ports?.[0]?.protocol === "TCP");
  return (
    <Card title="Addresses">
      <ul className="addresses">
        {application.addresses.map((address) => (
          <li key={`${address.via.name} ${address.url ?? address.text}`}>
            <AddressLink address={address} />
            <span className="muted">
              {address.via.kind === "Service" && !address.url ? "cluster-internal" : `via ${address.via.kind}`}
            </span>
          </li>
        ))}
      </ul>
      {service && <RequestForm application={application} service={service} app={app} />}
    </Card>
  );
}

function Details({ application, state }: { application: Application; state: ApplicationState }) {
  const { object, app, workload, origin, template, pods } = application;
  const objects = [object, ...(workload && isApp(object) ? [origin.object] : []), ...networkResources(application)];
  const images = template.spec.containers.map(({ name, image }) => (
    <div key={name} className="mono">
      {image}
    </div>
  ));
  const links = objects.map((reference) => <ReferenceLink key={applicationKey(reference)} to={reference} />);
  return (
    <Card title="Details">
      <DescriptionList
        entries={[
          ["Pods", app?.status?.type !== "Job" && `${state.ready} of ${state.desired} ready`],
          ["Image", images.length > 0 ? images : app?.spec?.image],
          ["Schedule", workload?.spec.schedule],
          ["Age", <Age key="age" time={(app ?? workload ?? pods[0])?.metadata.creationTimestamp} />],
          [
            "Resources",
            !application.isWorkloadHidden && (
              <div key="objects" className="resource-links">
                {links}
              </div>
            ),
          ],
        ]}
      />
    </Card>
  );
}

function RouteCharts({ application }: { application: Application }) {
  const metrics = useMetrics(["route"], application.object.namespace);
  // The pod charts explain why metrics are unavailable.
  if (metrics.denied || metrics.error) return null;
  return <TrafficCharts history={metrics.history} series={routeSeries(metrics.history)(application)} />;
}

const PodCharts = memo(
  function PodCharts({ application, metrics }: { application: Application; metrics: Metrics }) {
    if (metrics.denied || metrics.error) return <MetricsNotice metrics={metrics} />;
    const { history } = metrics;
    const isOwn = podNameMatcher(application);
    const pods = history.select("pod", ({ name }) => isOwn(name));
    return (
      <UsageCharts history={history} series={pods}>
        <Chart
          title="Running pods"
          unit={COUNT}
          history={history}
          lines={[{ color: "ok", values: history.count(pods) }]}
        />
      </UsageCharts>
    );
  },
  // Rerender only for new metrics; pods change much more often.
  (before, after) => before.metrics === after.metrics,
);
