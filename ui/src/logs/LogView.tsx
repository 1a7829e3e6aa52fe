/** Merged logs for a set of pods, with follow, search and previous-container options. */
import "./logs.css";
import type { Pod } from "kubernetes-types/core/v1";
import { Download, ScrollText } from "lucide-react";
import { useEffect, useMemo, useState } from "react";
import { useSearchParams } from "wouter";
import type { Stored } from "../api/types";
import {
  Button,
  EmptyState,
  ErrorNotice,
  Notice,
  SearchField,
  Select,
  saveFile,
  Toggle,
  useAfterPaint,
} from "../components";
import { podContainers } from "../objects/pod";
import { useStore } from "../store";
import { LogLines } from "./LogLines";
import { type LogLine, type LogSource, logSources } from "./lines";
import { Tail } from "./tail";

/** Maximum number of containers streamed at once. Each uses one connection. */
const MAX_SOURCES = 24;

/** The log viewer. `name` is the base name of the downloaded file. */
export function LogView({ pods, name }: { pods: readonly Stored<Pod>[]; name: string }) {
  // Query parameters set the initial options.
  const [searchParams] = useSearchParams();
  const [container, setContainer] = useState(searchParams.get("container") ?? "");
  const [previous, setPrevious] = useState(searchParams.has("previous"));
  const [timestamps, setTimestamps] = useState(false);
  const [query, setQuery] = useState("");
  // The snapshot displayed while following is paused.
  const [frozen, setFrozen] = useState<readonly LogLine[]>();
  const containers = [...new Set(pods.flatMap((pod) => podContainers(pod).map(({ spec }) => spec.name)))];
  const sources = logSources(pods, previous).filter((source) => !container || source.container === container);
  const { lines, error } = useTail(sources.slice(0, MAX_SOURCES), `${container} ${previous}`, () =>
    setFrozen(undefined),
  );
  const search = useAfterPaint(query).toLowerCase();
  const all = frozen ?? lines;
  const visible = useMemo(
    () => (search ? all.filter(({ text }) => text.toLowerCase().includes(search)) : all),
    [all, search],
  );
  const setFollow = (follow: boolean) => setFrozen(follow ? undefined : all);
  const label = (source: LogSource) =>
    [pods.length > 1 && source.pod, containers.length > 1 && !container && source.container].filter(Boolean).join(" ");
  return (
    <>
      <div className="row">
        <SearchField label="Search logs" value={query} onChange={setQuery} />
        {containers.length > 1 && (
          <Select
            label="Container"
            value={container}
            onChange={setContainer}
            options={["", ...containers].map((id) => ({ id, label: id || "All containers" }))}
          />
        )}
        <div className="row log-options">
          <Toggle isSelected={!frozen} onChange={setFollow}>
            Follow
          </Toggle>
          <Toggle isSelected={previous} onChange={setPrevious}>
            Previous
          </Toggle>
          <Toggle isSelected={timestamps} onChange={setTimestamps}>
            Timestamps
          </Toggle>
          <Button
            icon={Download}
            aria-label="Download logs"
            isDisabled={visible.length === 0}
            onPress={() => download(name, visible)}
          />
        </div>
      </div>
      <ErrorNotice error={error} action="read these logs" />
      {sources.length > MAX_SOURCES && (
        <Notice tone="info">
          Showing logs for {MAX_SOURCES} of {sources.length} containers.
        </Notice>
      )}
      <div className="card log-card">
        {visible.length > 0 ? (
          <LogLines
            lines={visible}
            search={search}
            timestamps={timestamps}
            label={label}
            follow={!frozen}
            onFollow={setFollow}
          />
        ) : (
          <EmptyState icon={ScrollText} title={emptyTitle(all.length > 0, sources.length > 0, previous)} />
        )}
      </div>
    </>
  );
}

/** Streams log lines from `sources`. Clears the buffer when `selection` changes. */
function useTail(sources: LogSource[], selection: string, onReset: () => void) {
  const [current, setCurrent] = useState(() => ({ selection, tail: new Tail() }));
  if (current.selection !== selection) {
    setCurrent({ selection, tail: new Tail() });
    onReset();
  }
  const { tail } = current;
  useEffect(() => tail.follow(sources), [tail, sources]);
  useEffect(() => () => tail.follow([]), [tail]);
  return useStore(tail.store);
}

function emptyTitle(hasLines: boolean, hasSources: boolean, previous: boolean): string {
  if (hasLines) return "No lines match the search";
  if (hasSources) return "No log output yet";
  return previous ? "No containers have restarted" : "No containers have started";
}

function download(name: string, lines: readonly LogLine[]): void {
  const texts = lines.map(({ time, source, text }) => `${time} ${source.pod}/${source.container} ${text}\n`);
  saveFile(`${name}.log`, texts);
}
