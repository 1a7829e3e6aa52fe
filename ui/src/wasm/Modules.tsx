/** The modules that some pods run: what they may touch, their instances, starts, memory and compilation. */
import { useEffect, useState } from "react";
import { type ApiError, json, toApiError } from "../api/client";
import { BYTES, COUNT, SECONDS, show } from "../charts/units";
import { Card, ErrorNotice } from "../components";
import type { Pod } from "../diagnosis/objects";
import { Capabilities } from "./Capabilities";
import { describeModule, isHttpHandler, mergeContainers, type RunningContainer } from "./module";

/** Nodes cannot be watched for these numbers, so they are asked this often while the page is visible. */
const REFRESH_MS = 2000;
/** Each pod costs a request to its node; of more pods, these stand for all. */
const PODS_ASKED_MAX = 8;

/** One card for each container; nothing while none runs. */
export function Modules({ pods }: { pods: readonly Pod[] }) {
  const running = pods.filter(
    (pod) => !pod.metadata.deletionTimestamp && pod.status?.containerStatuses?.some(({ state }) => state?.running),
  );
  const asked = running.slice(0, PODS_ASKED_MAX);
  const { containers, error } = useContainers(asked);
  if (asked.length === 0) return null;
  const scope = asked.length < running.length ? `${asked.length} of ${running.length} pods` : `${asked.length} pods`;
  return (
    <>
      <ErrorNotice error={error} action="look at the modules of these pods" />
      {containers.map((container) => (
        <ModuleCard
          key={container.name + container.module.digest}
          container={container}
          scope={asked.length > 1 ? scope : undefined}
        />
      ))}
    </>
  );
}

function ModuleCard({ container, scope }: { container: RunningContainer; scope?: string }) {
  const { name, module, instances, coldStarts, warmStarts, memoryBytes, memoryPeakBytes, compilation } = container;
  const figures = [
    [
      "Instances",
      COUNT.format(instances),
      scope ? `now, in ${scope}` : isHttpHandler(module) ? "now; requests make them" : "now",
    ],
    ["Cold starts", COUNT.format(coldStarts), "new instances"],
    ["Warm starts", COUNT.format(warmStarts), isHttpHandler(module) ? "instances used again" : "only HTTP components"],
    ["Memory", BYTES.format(memoryBytes), `peak ${BYTES.format(memoryPeakBytes)}${scope ? " in one" : ""}`],
    [
      compilation?.cached ? "Loaded in" : "Compiled in",
      show(SECONDS, compilation?.seconds),
      compilation?.cached ? "from the node's cache" : "on the node",
    ],
  ];
  const summary = `${describeModule(module)} · ${BYTES.format(module.bytes)}`;
  return (
    <Card
      title={`Module of ${name}`}
      actions={
        <span className="module-summary muted" title={[module.digest, ...module.tools].join("\n")}>
          {summary}
        </span>
      }
    >
      <div className="stack">
        <dl className="figures">
          {figures.map(([label, value, note]) => (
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
    const ask = async () => {
      const asked = document.hidden ? [] : paths.split(" ");
      const answers = await Promise.allSettled(
        asked.map((path) => json<{ containers: RunningContainer[] }>(path, { signal })),
      );
      if (signal.aborted) return;
      const containers = mergeContainers(
        answers.flatMap((answer) => (answer.status === "fulfilled" ? answer.value.containers : [])),
      );
      const errors = answers.flatMap((answer) => (answer.status === "rejected" ? [toApiError(answer.reason)] : []));
      // A pod that has just gone is no fault.
      const error = errors.find(({ code }) => code !== 404);
      if (asked.length > 0) setState({ containers, error });
      if (error?.code !== 403) timer = setTimeout(ask, REFRESH_MS);
    };
    void ask();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [paths]);
  return state;
}
