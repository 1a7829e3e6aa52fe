/** Traffic charts for routes, and usage charts for nodes, namespaces and pods. */
import type { ReactNode } from "react";
import { json } from "../api/client";
import { useAsync } from "../api/hooks";
import { ErrorNotice, Notice, Select } from "../components";
import { useStore } from "../store";
import { Chart } from "./Chart";
import { type History, type Series, TRAFFIC, USAGE } from "./history";
import { BYTES, CORES, PERCENT, RATE, SECONDS } from "./units";
import { HOUR_SECONDS, type Metrics, range } from "./useMetrics";

interface Props {
  history: History;
  series: readonly Series[];
}

/** Aggregated request rate, error rate and latency for a set of routes. */
export function TrafficCharts({ history, series }: Props) {
  const requests = history.sum(series, TRAFFIC.requests);
  const errors = history.sum(series, TRAFFIC.errors);
  const ratio = (index: number) => {
    const all = requests[index];
    return all ? `${PERCENT.format((errors[index] ?? 0) / all)} of requests` : undefined;
  };
  return (
    <div className="charts">
      <Chart title="Requests" unit={RATE} history={history} lines={[{ color: "accent", values: requests }]} />
      <Chart
        title="Errors (5xx)"
        unit={RATE}
        history={history}
        lines={[{ color: errors.some(Boolean) ? "error" : "muted", values: errors }]}
        note={ratio}
      />
      <Chart
        title={series.length > 1 ? "Latency (slowest route)" : "Latency"}
        unit={SECONDS}
        history={history}
        lines={[
          { label: "p95", color: "violet", values: history.max(series, TRAFFIC.p95) },
          { label: "p50", color: "blue", values: history.max(series, TRAFFIC.p50) },
          { label: "p99", color: "muted", values: history.max(series, TRAFFIC.p99) },
        ]}
      />
    </div>
  );
}

/** Aggregated CPU and memory usage for nodes, namespaces or pods. `children` adds charts to the row. */
export function UsageCharts({ history, series, children }: Props & { children?: ReactNode }) {
  const bytes = history.sum(series, USAGE.bytes);
  const running = history.count(series);
  // An HTTP component uses memory only while an instance is handling a request.
  const note = (index: number) => (bytes[index] === 0 && running[index] ? "between requests" : undefined);
  return (
    <div className="charts">
      <Chart
        title="CPU"
        unit={CORES}
        history={history}
        lines={[{ color: "blue", values: history.sum(series, USAGE.cores) }]}
      />
      <Chart title="Memory" unit={BYTES} history={history} lines={[{ color: "violet", values: bytes }]} note={note} />
      {children}
    </div>
  );
}

/** Explains why metrics are unavailable, if they are. */
export function MetricsNotice({ metrics }: { metrics: Metrics }) {
  if (!metrics.denied) return <ErrorNotice error={metrics.error} action="read metrics" />;
  return (
    <Notice tone="neutral" title="You do not have permission to read metrics.">
      Charts require the list permission in the metrics.k8s.io API group.
    </Notice>
  );
}

const RANGES = [
  { id: String(HOUR_SECONDS), label: "Last hour" },
  { id: String(6 * HOUR_SECONDS), label: "Last 6 hours" },
  { id: String(24 * HOUR_SECONDS), label: "Last day" },
  { id: String(7 * 24 * HOUR_SECONDS), label: "Last week" },
];

/** Selects the time range for all charts. Hidden unless Prometheus is configured. */
export function RangeSelect() {
  const seconds = useStore(range);
  const config = useAsync("config", (signal) =>
    json<{ prometheus: boolean }>("/ui/api/config", { signal, lowPriority: true }),
  );
  if (!config.value?.prometheus) return null;
  return (
    <Select label="Time range" value={String(seconds)} options={RANGES} onChange={(id) => range.set(Number(id))} />
  );
}
