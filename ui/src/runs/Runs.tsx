/** The runs of a job, one page at a time. A job can have thousands, so only the visible page is requested. */
import { useState } from "react";
import { Link, useSearchParams } from "wouter";
import { withQuery } from "../api/client";
import { usePolled } from "../api/usePolled";
import { Age, Button, Card, EmptyState, ErrorNotice, SimpleTable, Status } from "../components";
import type { AppId } from "../releases/api";
import { RunCard } from "./RunCard";
import { RUN_PARAMETER, RUN_TONES, type Run, runRoute, runsPath, startedBy } from "./run";

const PAGE_RUNS = 10;
const REFRESH_MS = 3000;
const COLUMNS = ["Run", "State", "Reason", "Exit code", "Attempts", "Started by", "Age"];

/** Lists the runs, newest first, below the one that the URL selects. */
export function Runs({ app }: { app: AppId }) {
  const [parameters, setParameters] = useSearchParams();
  const selected = parameters.get(RUN_PARAMETER) ?? "";
  return (
    <>
      {selected && <RunCard key={selected} app={app} name={selected} onClose={() => setParameters({})} />}
      <RunList app={app} selected={selected} />
    </>
  );
}

function RunList({ app, selected }: { app: AppId; selected: string }) {
  // The continue token of each page that leads to this one. New runs do not shift the pages after the first.
  const [tokens, setTokens] = useState<string[]>([]);
  const path = withQuery(runsPath(app), { limit: PAGE_RUNS, continue: tokens.at(-1) });
  // Starting a run selects it, and it should then be listed at once.
  const { value, error } = usePolled<{ items: Run[]; continue?: string }>(path, selected, REFRESH_MS);
  const next = value?.continue;
  const isFirstPage = tokens.length === 0;
  // The previous page remains visible until this one has loaded.
  const isLoading = !isFirstPage && next === tokens.at(-1);

  const paging = (next || !isFirstPage) && (
    <div className="row">
      <Button isDisabled={isFirstPage} onPress={() => setTokens([])}>
        Newest
      </Button>
      <Button isDisabled={isFirstPage} onPress={() => setTokens(tokens.slice(0, -1))}>
        Newer
      </Button>
      <Button isDisabled={!next} isPending={isLoading} onPress={() => next && setTokens([...tokens, next])}>
        Older
      </Button>
    </div>
  );
  return (
    <Card title="Runs" flush actions={paging}>
      <ErrorNotice error={error} action="list runs" />
      {value?.items.length === 0 ? (
        <EmptyState title={isFirstPage ? "No runs" : "No older runs"}>Runs are listed until they expire.</EmptyState>
      ) : (
        <SimpleTable label="Runs" head={COLUMNS}>
          {value?.items.map((run) => (
            <Row key={run.name} app={app} run={run} isSelected={run.name === selected} />
          ))}
        </SimpleTable>
      )}
    </Card>
  );
}

function Row({ app, run, isSelected }: { app: AppId; run: Run; isSelected: boolean }) {
  return (
    <tr>
      <td>
        <Link href={runRoute(app, run.name)} aria-current={isSelected || undefined}>
          {run.name}
        </Link>
        {run.kind === "Command" && <span className="muted"> (command)</span>}
      </td>
      <td>
        <Status tone={RUN_TONES[run.state]}>{run.state}</Status>
      </td>
      <td>{run.reason ?? "–"}</td>
      <td>{run.exitCode ?? "–"}</td>
      <td>{run.attempts}</td>
      <td>{startedBy(run)}</td>
      <td>
        <Age time={run.createdAt} />
      </td>
    </tr>
  );
}
