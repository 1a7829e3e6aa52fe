/** Log sources, line parsing and merging. */
import type { Pod } from "kubernetes-types/core/v1";
import type { Stored } from "../api/types";
import { podContainers } from "../objects/pod";

/** One run of one container. */
export interface LogSource {
  /** Changes when the container restarts. */
  key: string;
  namespace: string;
  pod: string;
  container: string;
  running: boolean;
  previous: boolean;
}

/** A line of a log. */
export interface LogLine {
  id: number;
  /** RFC 3339 with nine fractional digits, so that timestamps sort as strings. */
  time: string;
  text: string;
  source: LogSource;
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: matches terminal escape sequences
const ESCAPES = /\x1b(?:\[[0-?]*[ -/]*[@-~]|[\]P^_][^\x07\x1b]*(?:\x07|\x1b\\)?|[ -/]*[0-~])/g;
// biome-ignore lint/suspicious/noControlCharactersInRegex: matches control characters and bidirectional overrides
const CONTROLS = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;

/** Returns the current run of each started container, or the previous run if `previous` is set. */
export function logSources(pods: readonly Stored<Pod>[], previous: boolean): LogSource[] {
  return pods.flatMap((pod) =>
    podContainers(pod).flatMap(({ spec, status }) => {
      const { state, lastState, containerID } = status ?? {};
      const last = lastState?.terminated && (lastState.terminated.containerID ?? lastState.terminated.finishedAt);
      // While a container waits to restart, the API returns logs from its last run.
      const run = previous || !(state?.running || state?.terminated) ? last : containerID;
      if (!run) return [];
      const { name, namespace = "", uid } = pod.metadata;
      const running = !previous && state?.running !== undefined;
      return [{ key: `${uid}/${spec.name}/${run}`, namespace, pod: name, container: spec.name, running, previous }];
    }),
  );
}

/** Extracts the `timestamps=true` prefix and strips escape sequences and control characters. */
export function parseLine(raw: string): { time?: string; text: string } {
  const [prefix = "", seconds, decimals = ""] = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?Z ?/.exec(raw) ?? [];
  const text = raw.slice(prefix.length).replace(ESCAPES, "").replace(CONTROLS, "");
  return { time: seconds && `${seconds}.${decimals.padEnd(9, "0")}Z`, text };
}

/** Merges `lines` and `added` by timestamp and keeps the last `count` lines. */
export function merge(lines: readonly LogLine[], added: LogLine[], count: number): LogLine[] {
  return lines
    .concat(added)
    .sort((a, b) => (a.time === b.time ? a.id - b.id : a.time < b.time ? -1 : 1))
    .slice(-count);
}
