/** The application table: status, address and traffic for each application. */
import { memo, useMemo, useState } from "react";
import { Link } from "wouter";
import { Sparkline } from "../charts/Chart";
import { type Series, TRAFFIC } from "../charts/history";
import { formatValue, PERCENT, RATE, SECONDS } from "../charts/units";
import type { Metrics } from "../charts/useMetrics";
import { Card, Deadline, EmptyState, SearchField, Status, type Tone } from "../components";
import {
  type Application,
  type ApplicationState,
  applicationKey,
  applicationRoute,
  applicationState,
} from "./application";
import { AddressLink } from "./links";
import { useShowMore } from "./ShowMore";
import { routeSeries } from "./traffic";

const ROWS_STEP = 30;
/** Unhealthy applications sort first. Other status changes do not reorder rows. */
const RANKS: Partial<Record<Tone, number>> = { error: 0, warn: 1 };

interface Props {
  applications: readonly Application[];
  metrics: Metrics;
  showNamespace: boolean;
}

/** The application list on the overview page. */
export function ApplicationTable({ applications, metrics, showNamespace }: Props) {
  const [filter, setFilter] = useState("");
  const rows = useMemo(() => {
    const query = filter.trim().toLowerCase();
    const matches = ({ object, addresses }: Application) =>
      object.name.includes(query) ||
      object.namespace?.includes(query) ||
      addresses.some(({ text }) => text.includes(query));
    const found = applications.filter(matches).map((application) => {
      const state = applicationState(application);
      return {
        application,
        state,
        order: `${RANKS[state.tone] ?? 2} ${application.object.name} ${application.object.namespace}`,
      };
    });
    return found.sort((a, b) => (a.order < b.order ? -1 : 1));
  }, [applications, filter]);
  const [visible, more] = useShowMore(rows, ROWS_STEP);
  const seriesOf = useMemo(() => routeSeries(metrics.history), [metrics]);
  return (
    <Card
      title="Workloads"
      flush
      actions={<SearchField label="Filter applications" value={filter} onChange={setFilter} />}
    >
      <table className="applications" aria-label="Applications">
        <thead>
          <tr>
            {["Name", "Status", "Pods", "Address", "Requests", "Errors", "p95"].map((name) => (
              <th key={name}>{name}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {visible.map(({ application, state }) => (
            <tr key={applicationKey(application.object)}>
              <SummaryCells
                object={application.object}
                addresses={application.addresses}
                state={state}
                isJob={application.app?.status?.type === "Job"}
                expiresAt={application.app?.spec?.expiresAt}
                showNamespace={showNamespace}
              />
              <Traffic metrics={metrics} series={seriesOf(application)} />
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length === 0 && <EmptyState title="No matching applications" />}
      {more}
    </Card>
  );
}

const SummaryCells = memo(
  function SummaryCells(
    props: Pick<Application, "object" | "addresses"> & {
      state: ApplicationState;
      /** A job has no replicas to count. */
      isJob: boolean;
      expiresAt?: string;
      showNamespace: boolean;
    },
  ) {
    const { object, addresses, state, isJob, expiresAt, showNamespace } = props;
    const extraCount = addresses.filter(({ url }) => url).length - 1;
    return (
      <>
        <td>
          <Link className="application-name truncate" href={applicationRoute(object)}>
            {object.name}
          </Link>
          <div className="application-kind truncate">
            {showNamespace ? `${object.namespace} · ${object.kind}` : object.kind}
            {expiresAt && (
              <>
                {" · expires "}
                <Deadline time={expiresAt} />
              </>
            )}
          </div>
        </td>
        <td>
          <Status tone={state.tone}>{state.label}</Status>
        </td>
        <td>{isJob ? "–" : `${state.ready}/${state.desired}`}</td>
        <td>
          <div className="application-address">
            {addresses[0] && <AddressLink address={addresses[0]} />}
            {extraCount > 0 && <span className="muted">+{extraCount}</span>}
          </div>
        </td>
      </>
    );
  },
  (before, after) => JSON.stringify(before) === JSON.stringify(after),
);

const Traffic = memo(
  function Traffic({ metrics: { history }, series }: { metrics: Metrics; series: Series[] }) {
    if (series.length === 0) return <td colSpan={3} />;
    const requests = history.sum(series, TRAFFIC.requests);
    const [rate, errors] = [requests.at(-1), history.sum(series, TRAFFIC.errors).at(-1)];
    return (
      <>
        <td>
          <div className="application-requests">
            <Sparkline history={history} values={requests} />
            {formatValue(RATE, rate)}
          </div>
        </td>
        <td className={errors ? "failing" : undefined}>{formatValue(PERCENT, rate ? (errors ?? 0) / rate : null)}</td>
        <td>{formatValue(SECONDS, history.max(series, TRAFFIC.p95).at(-1))}</td>
      </>
    );
  },
  (before, after) => before.metrics === after.metrics && before.series.length === after.series.length,
);
