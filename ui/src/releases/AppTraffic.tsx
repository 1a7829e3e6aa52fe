/** An App's request rate, errors, latency and failed requests in the last hour. */
import { memo } from "react";
import { usePolled } from "../api/usePolled";
import { TrafficCharts } from "../charts/panels";
import { PERCENT, SECONDS } from "../charts/units";
import { Age, Card, ErrorNotice, formatCount, Notice, SimpleTable, Status } from "../components";
import { describeGaps, type FailedRequest, type Interval, type Traffic, toHistory } from "./traffic";

/** Each refresh queries every gateway. */
const REFRESH_MS = 10_000;

/** Shows the traffic of the application at `path`. Charts are optional, because Prometheus has longer ranges. */
export const AppTraffic = memo(function AppTraffic({ path, hasCharts }: { path: string; hasCharts: boolean }) {
  const { value: traffic, error } = usePolled<Traffic>(`${path}/traffic`, undefined, REFRESH_MS);
  const history = toHistory(traffic?.intervals ?? []);
  const gaps = traffic && describeGaps(traffic);
  return (
    <>
      <ErrorNotice error={error} action="view the traffic" />
      {gaps && (
        <Notice tone="warn" title={traffic.total ? "Some requests are not counted." : "The traffic is unknown."}>
          {gaps}
        </Notice>
      )}
      {traffic?.total && hasCharts && <TrafficCharts history={history} series={history.select("route")} />}
      {traffic?.total && <FailuresCard total={traffic.total} failures={traffic.failures} />}
    </>
  );
});

function FailuresCard({ total, failures }: { total: Interval; failures: FailedRequest[] }) {
  const minutes = Math.ceil(total.seconds / 60);
  const period = minutes === 1 ? "the last minute" : `the last ${minutes} minutes`;
  const share = PERCENT.format(total.serverErrors / total.requests);
  const summary =
    total.requests === 0
      ? `No requests in ${period}`
      : `${formatCount(total.serverErrors)} of ${formatCount(total.requests)} (${share}) got 5xx in ${period}`;
  return (
    <Card title="Failed requests" flush={failures.length > 0} actions={<span className="muted">{summary}</span>}>
      {failures.length === 0 ? (
        <p className="muted">No recent failures.</p>
      ) : (
        <SimpleTable label="Failed requests" head={["Age", "Status", "Request", "Duration"]}>
          {failures.map(({ time, method, path, status, seconds, message }, index) => (
            <tr key={index}>
              <td>
                <Age time={time} />
              </td>
              <td>
                <Status tone="error">{status}</Status>
              </td>
              <td className="prose">
                <span className="mono">{`${method} ${path}`}</span>
                {message && <div className="muted">{`Gateway: ${message}`}</div>}
              </td>
              <td>{SECONDS.format(seconds)}</td>
            </tr>
          ))}
        </SimpleTable>
      )}
    </Card>
  );
}
