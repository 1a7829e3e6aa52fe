/** The overview page: problems, applications, traffic and node capacity. */
import "./applications.css";
import { PackageOpen } from "lucide-react";
import { memo } from "react";
import { NumbersNotice, RangeSelect, TrafficCharts, UsageCharts } from "../charts/panels";
import { COUNT } from "../charts/units";
import { type Numbers, useHistory } from "../charts/useHistory";
import { Badge, Card, Empty, ErrorNotice, Loading, Page, useAfterPaint } from "../components";
import { useNamespace } from "../session/namespace";
import { DeployButton } from "../wasm/DropTarget";
import { ApplicationTable } from "./ApplicationTable";
import { Nodes } from "./Nodes";
import { Problems } from "./Problems";
import { type LiveSurvey, useSurvey } from "./useSurvey";

/** The route `/`. */
export function Overview() {
  const namespace = useNamespace();
  const survey = useSurvey(namespace);
  const { applications, problems, inventory, loading, error } = survey;
  const numbers = useHistory(["route", "namespace"], namespace);
  const nodeNumbers = useHistory(["node"]);
  // Defer content below the table until the table has been painted.
  const isSettled = useAfterPaint(!loading, false);
  const actions = (
    <>
      <RangeSelect />
      <DeployButton />
    </>
  );
  return (
    <Page title="Applications" status={<Summary survey={survey} />} actions={actions}>
      <ErrorNotice
        error={error}
        action={`list pods in ${namespace || "all namespaces. Select a namespace you have access to"}`}
      />
      {loading && <Loading />}
      <Problems problems={problems} showNamespace={!namespace} />
      {applications.length > 0 && (
        <>
          {applications.some(({ routes }) => routes.length > 0) && <Traffic numbers={numbers} />}
          <ApplicationTable applications={applications} numbers={numbers} showNamespace={!namespace} />
          {isSettled && <Usage numbers={numbers} />}
        </>
      )}
      {!loading && !error && applications.length === 0 && (
        <Card>
          <Empty icon={PackageOpen} title={namespace ? `No applications in ${namespace}` : "No applications"}>
            Drop a <code>.wasm</code> file anywhere on this page to deploy it, or try{" "}
            <code>coracle run coracle.local/samples/hello</code>
          </Empty>
        </Card>
      )}
      {isSettled && inventory.nodes && (
        <Nodes nodes={inventory.nodes} pods={namespace ? undefined : inventory.pods} numbers={nodeNumbers} />
      )}
    </Page>
  );
}

function Summary({ survey: { applications, problems } }: { survey: LiveSurvey }) {
  if (problems.length === 0) return applications.length > 0 && <Badge tone="ok">No problems</Badge>;
  const tone = problems[0]?.severity === "error" ? "error" : "warn";
  return <Badge tone={tone}>{problems.length === 1 ? "1 problem" : `${COUNT.format(problems.length)} problems`}</Badge>;
}

// Memoized because pods change much more often than metrics.
const Traffic = memo(function Traffic({ numbers }: { numbers: Numbers }) {
  if (numbers.denied || numbers.error) return <NumbersNotice numbers={numbers} />;
  return <TrafficCharts history={numbers.history} series={numbers.history.select("route")} />;
});

const Usage = memo(function Usage({ numbers: { history, denied, error } }: { numbers: Numbers }) {
  return !denied && !error && <UsageCharts history={history} series={history.select("namespace")} />;
});
