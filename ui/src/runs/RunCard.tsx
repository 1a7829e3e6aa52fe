/** One run: its result, its output as text, and its files. */
import "./runs.css";
import { Download, X } from "lucide-react";
import { useEffect, useRef } from "react";
import { useCan } from "../api/access";
import { type Query, request } from "../api/client";
import { useAction } from "../api/hooks";
import { APPS } from "../api/resources";
import { usePolled } from "../api/usePolled";
import { useShowMore } from "../applications/ShowMore";
import { BYTES } from "../charts/units";
import {
  Ago,
  Button,
  Card,
  DescriptionList,
  ErrorNotice,
  Loading,
  Notice,
  SimpleTable,
  Status,
  saveFile,
  toast,
} from "../components";
import type { AppId } from "../releases/api";
import { isFinished, missingOutput, RUN_TONES, type Run, runsPath, startedBy } from "./run";

const REFRESH_MS = 1000;
const FILES_STEP = 20;
const STREAM_TITLES = { stdout: "Standard output", stderr: "Standard error" };

interface Props {
  app: AppId;
  run: Run;
}

/** Shows a run, and refreshes it until it has finished. */
export function RunCard({ app, name, onClose }: { app: AppId; name: string; onClose: () => void }) {
  const { value: run, error } = usePolled<Run>(runsPath(app, name), undefined, REFRESH_MS, isFinished);
  const container = useRef<HTMLDivElement>(null);
  useEffect(() => {
    container.current?.scrollIntoView();
  }, []);

  const scope = { namespace: app.namespace, name: app.name };
  const hasRunRole = useCan("delete", APPS, { ...scope, subresource: "run" });
  const hasDeployRole = useCan("patch", APPS, scope);
  const canceling = useAction();
  const cancel = async () => {
    await request(runsPath(app, name, "cancel"), { method: "POST" });
    toast(`Canceling run ${name}.`);
  };

  const actions = (
    <div className="row">
      {run && !isFinished(run) && (hasRunRole || hasDeployRole) && (
        <Button isPending={canceling.pending} onPress={() => canceling.run(cancel)}>
          Cancel run
        </Button>
      )}
      <Button variant="quiet" icon={X} aria-label="Close run" onPress={onClose} />
    </div>
  );
  return (
    <div ref={container} className="run">
      <Card title={`Run ${name}`} actions={actions}>
        <div className="stack">
          <ErrorNotice error={error} action="view this run" />
          <ErrorNotice error={canceling.error} action="cancel this run" />
          {!run && !error && <Loading />}
          {run && <Result run={run} />}
          {run && <Output app={app} run={run} />}
        </div>
      </Card>
    </div>
  );
}

function Result({ run }: { run: Run }) {
  const state = <Status tone={RUN_TONES[run.state]}>{run.state}</Status>;
  return (
    <div className="wrapped">
      <DescriptionList
        entries={[
          ["State", state],
          ["Reason", run.reason],
          ["Message", run.message],
          ["Exit code", run.exitCode],
          ["Attempts", run.attempts],
          ["Release", run.release],
          ["Started by", startedBy(run)],
          ["Requested", <Ago key="requested" time={run.createdAt} />],
          ["Finished", run.finishedAt && <Ago key="finished" time={run.finishedAt} />],
        ]}
      />
    </div>
  );
}

function Output({ app, run }: Props) {
  const missing = missingOutput(run);
  const hasStreams = run.stdout || run.stdoutBase64 || run.stderr || run.stderrBase64;
  return (
    <>
      {missing.map((note) => (
        <Notice key={note} tone="warn">
          {note}
        </Notice>
      ))}
      {run.truncated && (
        <Notice tone="info">Only the start of a long stream is shown. Download it for the rest.</Notice>
      )}
      {isFinished(run) && !hasStreams && <p className="muted">This run has no stored standard output or error.</p>}
      <Stream app={app} run={run} stream="stdout" />
      <Stream app={app} run={run} stream="stderr" />
      <Files app={app} run={run} />
    </>
  );
}

function Stream({ app, run, stream }: Props & { stream: keyof typeof STREAM_TITLES }) {
  const title = STREAM_TITLES[stream];
  const text = run[stream];
  if (!text && !run[`${stream}Base64`]) return null;
  return (
    <section className="run-stream" aria-label={title}>
      <div className="row">
        <h3>{title}</h3>
        <DownloadButton
          label={`Download ${title.toLowerCase()}`}
          path={runsPath(app, run.name, stream)}
          query={{ partial: true }}
          fileName={`${run.name}.${stream}`}
        />
      </div>
      {text ? (
        <pre className="wrapped" tabIndex={0}>
          {text}
        </pre>
      ) : (
        <p className="muted">This stream is not UTF-8 text.</p>
      )}
    </section>
  );
}

function Files({ app, run }: Props) {
  const [visible, more] = useShowMore(run.files ?? [], FILES_STEP);
  if (visible.length === 0) return null;
  return (
    <div>
      <SimpleTable label="Files" head={["File", "Size", "Download"]}>
        {visible.map(({ path, size }) => (
          <tr key={path}>
            <td className="prose mono">{path}</td>
            <td>{BYTES.format(size)}</td>
            <td>
              <DownloadButton
                label={`Download ${path}`}
                path={runsPath(app, run.name, "files", ...path.split("/"))}
                fileName={path.slice(path.lastIndexOf("/") + 1)}
              />
            </td>
          </tr>
        ))}
      </SimpleTable>
      {more}
    </div>
  );
}

interface DownloadProps {
  label: string;
  path: string;
  query?: Query;
  fileName: string;
}

/** A link would not send the bearer token. */
function DownloadButton({ label, path, query, fileName }: DownloadProps) {
  const action = useAction();
  const download = async () => {
    const response = await request(path, { query });
    saveFile(fileName, [await response.blob()]);
  };
  return (
    <>
      <Button
        variant="quiet"
        icon={Download}
        aria-label={label}
        isPending={action.pending}
        onPress={() => action.run(download)}
      />
      <ErrorNotice error={action.error} action="download this output" />
    </>
  );
}
