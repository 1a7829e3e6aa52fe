/** The charts of routes, and those of nodes, namespaces and pods. */
import type { ReactNode } from "react";
import { json } from "../api/client";
import { useAsync } from "../api/hooks";
import { ErrorNotice, Notice, Select } from "../components";
import { useStore } from "../store";
import { Chart } from "./Chart";
import { type History, type Series, TRAFFIC, USAGE } from "./history";
import { BYTES, CORES, RATE, SECONDS, SHARE } from "./units";
import { HOUR_SECONDS, type Numbers, range } from "./useHistory";

interface Props {
  history: History;
  series: readonly Series[];
}

/** Requests, errors and latency of some routes together. */
export function TrafficCharts({ history, series }: Props) {
  const requests = history.sum(series, TRAFFIC.requests);
  const errors = history.sum(series, TRAFFIC.errors);
  const share = (index: number) => {
    const all = requests[index];
    return all ? `${SHARE.format((errors[index] ?? 0) / all)} of requests` : undefined;
  };
  return (
    <div className="charts">
      <Chart title="Requests" unit={RATE} history={history} curves={[{ colour: "accent", values: requests }]} />
      <Chart
        title="Errors (5xx)"
        unit={RATE}
        history={history}
        curves={[{ colour: errors.some(Boolean) ? "bad" : "muted", values: errors }]}
        note={share}
      />
      <Chart
        title={series.length > 1 ? "Latency of the slowest route" : "Latency"}
        unit={SECONDS}
        history={history}
        curves={[
          { label: "p95", colour: "violet", values: history.max(series, TRAFFIC.p95) },
          { label: "p50", colour: "blue", values: history.max(series, TRAFFIC.p50) },
          { label: "p99", colour: "muted", values: history.max(series, TRAFFIC.p99) },
        ]}
      />
    </div>
  );
}

/** Processor time and memory of some nodes, namespaces or pods together. `children` are further charts in the row. */
export function UsageCharts({ history, series, children }: Props & { children?: ReactNode }) {
  const bytes = history.sum(series, USAGE.bytes);
  const running = history.count(series);
  // An HTTP component has an instance, and so memory, only while it answers.
  const note = (index: number) => (bytes[index] === 0 && running[index] ? "between requests" : undefined);
  return (
    <div className="charts">
      <Chart
        title="CPU"
        unit={CORES}
        history={history}
        curves={[{ colour: "blue", values: history.sum(series, USAGE.cores) }]}
      />
      <Chart title="Memory" unit={BYTES} history={history} curves={[{ colour: "violet", values: bytes }]} note={note} />
      {children}
    </div>
  );
}

/** Says why there are no numbers, if there is a reason. */
export function NumbersNotice({ numbers }: { numbers: Numbers }) {
  if (!numbers.denied) return <ErrorNotice error={numbers.error} action="read metrics" />;
  return (
    <Notice tone="neutral" title="You may not read metrics here.">
      Charts need the right to list in the group metrics.k8s.io.
    </Notice>
  );
}

const RANGES = [
  { id: String(HOUR_SECONDS), label: "Last hour" },
  { id: String(6 * HOUR_SECONDS), label: "Last 6 hours" },
  { id: String(24 * HOUR_SECONDS), label: "Last day" },
  { id: String(7 * 24 * HOUR_SECONDS), label: "Last week" },
];

/** Chooses how far back all charts go. Without Prometheus there is nothing to choose. */
export function RangeSelect() {
  const seconds = useStore(range);
  const config = useAsync("config", (signal) =>
    json<{ prometheus: boolean }>("/ui/api/config", { signal, isMinor: true }),
  );
  if (!config.value?.prometheus) return null;
  return (
    <Select label="Time shown" value={String(seconds)} options={RANGES} onChange={(id) => range.set(Number(id))} />
  );
}
