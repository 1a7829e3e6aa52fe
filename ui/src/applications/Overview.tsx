/** The overview page: problems, applications, traffic and node capacity. */
import "./applications.css";
import { PackageOpen } from "lucide-react";
import { memo } from "react";
import { useCan } from "../api/access";
import { APPS } from "../api/resources";
import { MetricsNotice, RangeSelect, TrafficCharts, UsageCharts } from "../charts/panels";
import { COUNT } from "../charts/units";
import { type Metrics, useMetrics } from "../charts/useMetrics";
import { Badge, Card, EmptyState, ErrorNotice, Loading, Page, useAfterPaint } from "../components";
import { useAppsOmitted } from "../releases/api";
import { useNamespace } from "../session/namespace";
import { DeployButton } from "../wasm/DropTarget";
import { ApplicationTable } from "./ApplicationTable";
import { Nodes } from "./Nodes";
import { Problems } from "./Problems";
import { type AnalysisState, useAnalysis } from "./useAnalysis";

/** The route `/`. */
export function Overview() {
  const namespace = useNamespace();
  const analysis = useAnalysis(namespace);
  const { applications, problems, inventory, loading, loadingApps, error } = analysis;
  // Only a stream of just routes includes the traffic from before the console was opened.
  const metrics = useMetrics(["route"], namespace);
  const usage = useMetrics(["namespace"], namespace);
  const nodeMetrics = useMetrics(["node"]);
  // Defer content below the table until the table has been painted.
  const isSettled = useAfterPaint(!loading, false);
  const canCreateApps = useCan("create", APPS, { namespace: namespace || undefined });
  const canDeploy = !useAppsOmitted() && canCreateApps !== false;
  const actions = (
    <>
      <RangeSelect />
      {canDeploy && <DeployButton />}
    </>
  );
  return (
    <Page title="Applications" status={<Summary analysis={analysis} />} actions={actions}>
      <ErrorNotice
        error={error}
        action={`list pods in ${namespace || "all namespaces. Select a namespace you have access to"}`}
      />
      {loading && <Loading />}
      <Problems problems={problems} showNamespace={!namespace} />
      {applications.length > 0 && (
        <>
          {applications.some(({ routes }) => routes.length > 0) && <Traffic metrics={metrics} />}
          <ApplicationTable applications={applications} metrics={metrics} showNamespace={!namespace} />
          {isSettled && <Usage metrics={usage} />}
        </>
      )}
      {!loading && !loadingApps && !error && applications.length === 0 && (
        <Card>
          <EmptyState icon={PackageOpen} title={namespace ? `No applications in ${namespace}` : "No applications"}>
            {canDeploy && (
              <>
                Drop a <code>.wasm</code> file anywhere on this page to deploy it, or try{" "}
                <code>coracle deploy coracle.local/samples/hello</code>
              </>
            )}
          </EmptyState>
        </Card>
      )}
      {isSettled && inventory.nodes && (
        <Nodes nodes={inventory.nodes} pods={namespace ? undefined : inventory.pods} metrics={nodeMetrics} />
      )}
    </Page>
  );
}

function Summary({ analysis: { applications, problems } }: { analysis: AnalysisState }) {
  if (problems.length === 0) return applications.length > 0 && <Badge tone="ok">No problems</Badge>;
  const tone = problems[0]?.severity === "error" ? "error" : "warn";
  return <Badge tone={tone}>{problems.length === 1 ? "1 problem" : `${COUNT.format(problems.length)} problems`}</Badge>;
}

// Memoized because pods change much more often than metrics.
const Traffic = memo(function Traffic({ metrics }: { metrics: Metrics }) {
  if (metrics.denied || metrics.error) return <MetricsNotice metrics={metrics} />;
  return <TrafficCharts history={metrics.history} series={metrics.history.select("route")} />;
});

const Usage = memo(function Usage({ metrics: { history, denied, error } }: { metrics: Metrics }) {
  return !denied && !error && <UsageCharts history={history} series={history.select("namespace")} />;
});
