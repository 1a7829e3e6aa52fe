/** Log lines as values: which containers have any, their plain text, and their order across containers. */
import type { Pod } from "kubernetes-types/core/v1";
import type { Stored } from "../api/types";
import { podContainers } from "../objects/pod";

/** One run of one container. */
export interface Source {
  /** Differs for each run. */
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
  /** RFC 3339 with nine decimals, so that times compare as text. */
  time: string;
  text: string;
  source: Source;
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: these are what is removed
const ESCAPES = /\x1b(?:\[[0-?]*[ -/]*[@-~]|[\]P^_][^\x07\x1b]*(?:\x07|\x1b\\)?|[ -/]*[0-~])/g;
// biome-ignore lint/suspicious/noControlCharactersInRegex: as above, and the marks that reverse the direction of text
const CONTROLS = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;

/** The current run of each container that has started, or with `previous` the run before it. */
export function sourcesOf(pods: readonly Stored<Pod>[], previous: boolean): Source[] {
  return pods.flatMap((pod) =>
    podContainers(pod).flatMap(({ spec, status }) => {
      const { state, lastState, containerID } = status ?? {};
      const last = lastState?.terminated && (lastState.terminated.containerID ?? lastState.terminated.finishedAt);
      // Between two runs the log is that of the last one.
      const run = previous || !(state?.running || state?.terminated) ? last : containerID;
      if (!run) return [];
      const { name, namespace = "", uid } = pod.metadata;
      const running = !previous && state?.running !== undefined;
      return [{ key: `${uid}/${spec.name}/${run}`, namespace, pod: name, container: spec.name, running, previous }];
    }),
  );
}

/** Splits off the time that `timestamps=true` puts before a line, and removes what only a terminal understands. */
export function parseLine(raw: string): { time?: string; text: string } {
  const [prefix = "", seconds, decimals = ""] = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?Z ?/.exec(raw) ?? [];
  const text = raw.slice(prefix.length).replace(ESCAPES, "").replace(CONTROLS, "");
  return { time: seconds && `${seconds}.${decimals.padEnd(9, "0")}Z`, text };
}

/** `lines` and `added` in the order of their times; only the last `count`. */
export function merge(lines: readonly LogLine[], added: LogLine[], count: number): LogLine[] {
  return lines
    .concat(added)
    .sort((a, b) => (a.time === b.time ? a.id - b.id : a.time < b.time ? -1 : 1))
    .slice(-count);
}
