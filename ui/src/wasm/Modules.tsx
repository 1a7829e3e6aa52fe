/** Module details for a set of pods: capabilities, instances, starts, memory and compile time. */
import { useEffect, useState } from "react";
import { type ApiError, json, toApiError } from "../api/client";
import { BYTES, COUNT, formatValue, SECONDS } from "../charts/units";
import { Card, ErrorNotice } from "../components";
import type { Pod } from "../diagnosis/objects";
import { Capabilities } from "./Capabilities";
import { describeModule, mergeContainers, type RunningContainer } from "./module";

/** Polling interval while the page is visible. Module statistics cannot be watched. */
const REFRESH_MS = 2000;
/** Maximum number of pods to sample. Each pod requires a request to its node. */
const MAX_SAMPLED_PODS = 8;

/** Renders one card per running container. */
export function Modules({ pods }: { pods: readonly Pod[] }) {
  const running = pods.filter(
    (pod) => !pod.metadata.deletionTimestamp && pod.status?.containerStatuses?.some(({ state }) => state?.running),
  );
  const sampled = running.slice(0, MAX_SAMPLED_PODS);
  const { containers, error } = useContainers(sampled);
  if (sampled.length === 0) return null;
  const scope =
    sampled.length < running.length ? `${sampled.length} of ${running.length} pods` : `${sampled.length} pods`;
  return (
    <>
      <ErrorNotice error={error} action="view module details for these pods" />
      {containers.map((container) => (
        <ModuleCard
          key={container.name + container.module.digest}
          container={container}
          scope={sampled.length > 1 ? scope : undefined}
        />
      ))}
    </>
  );
}

function ModuleCard({ container, scope }: { container: RunningContainer; scope?: string }) {
  const { name, module, instances, coldStarts, warmStarts, memoryBytes, memoryPeakBytes, compilation } = container;
  const stats = [
    [
      "Instances",
      COUNT.format(instances),
      scope ? `active in ${scope}` : module.httpHandler ? "active, created on demand" : "active",
    ],
    ["Cold starts", COUNT.format(coldStarts), "new instances"],
    ["Warm starts", COUNT.format(warmStarts), module.httpHandler ? "reused instances" : "HTTP components only"],
    ["Memory", BYTES.format(memoryBytes), `peak ${BYTES.format(memoryPeakBytes)}${scope ? " per pod" : ""}`],
    [
      compilation?.cached ? "Loaded in" : "Compiled in",
      formatValue(SECONDS, compilation?.seconds),
      compilation?.cached ? "from the node's cache" : "on the node",
    ],
  ];
  const summary = `${describeModule(module)} · ${BYTES.format(module.bytes)}`;
  return (
    <Card
      title={`Module: ${name}`}
      actions={
        <span className="module-summary muted" title={[module.digest, ...module.tools].join("\n")}>
          {summary}
        </span>
      }
    >
      <div className="stack">
        <dl className="stats">
          {stats.map(([label, value, note]) => (
            <div key={label}>
              <dt>{label}</dt>
              <dd>
                <strong>{value}</strong>
                {note}
              </dd>
            </div>
          ))}
        </dl>
        <Capabilities module={module} />
      </div>
    </Card>
  );
}

function useContainers(pods: readonly Pod[]) {
  const [state, setState] = useState<{ containers: RunningContainer[]; error?: ApiError }>({ containers: [] });
  const paths = pods
    .map(({ metadata }) => `/ui/api/namespaces/${metadata.namespace}/pods/${metadata.name}/modules`)
    .join(" ");
  useEffect(() => {
    if (!paths) return;
    const abort = new AbortController();
    const { signal } = abort;
    let timer: ReturnType<typeof setTimeout>;
    const poll = async () => {
      const sampled = document.hidden ? [] : paths.split(" ");
      const results = await Promise.allSettled(
        sampled.map((path) => json<{ containers: RunningContainer[] }>(path, { signal })),
      );
      if (signal.aborted) return;
      const containers = mergeContainers(
        results.flatMap((result) => (result.status === "fulfilled" ? result.value.containers : [])),
      );
      const errors = results.flatMap((result) => (result.status === "rejected" ? [toApiError(result.reason)] : []));
      // Ignore pods that were just deleted.
      const error = errors.find(({ code }) => code !== 404);
      if (sampled.length > 0) setState({ containers, error });
      if (error?.code !== 403) timer = setTimeout(poll, REFRESH_MS);
    };
    void poll();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [paths]);
  return state;
}
