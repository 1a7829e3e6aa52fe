/** A run as the applications API returns it, its paths, and the text that describes it. */
import { APPS, segment } from "../api/resources";
import { applicationRoute } from "../applications/application";
import { type AppId, appPath } from "../releases/api";

/** The query parameter of the application page that selects a run. */
export const RUN_PARAMETER = "run";
/** The colors of the states of a run. */
export const RUN_TONES = { Pending: "neutral", Running: "info", Succeeded: "ok", Failed: "error" } as const;

/** An execution of a job or a command. Lists omit the output. */
export interface Run extends RunOutput {
  name: string;
  kind: "Job" | "Command" | "ReleaseCommand" | "Module";
  state: keyof typeof RUN_TONES;
  reason?: string;
  /** The details of a failure, or what the run waits for. */
  message?: string;
  exitCode?: number;
  release?: number;
  attempts: number;
  /** Unset if a schedule or a release started it. */
  createdBy?: string;
  createdAt: string;
  finishedAt?: string;
}

/** What a run has written. All of it is untrusted. Each stream is either text or base64. */
export interface RunOutput {
  stdout?: string;
  stdoutBase64?: string;
  stderr?: string;
  stderrBase64?: string;
  /** Whether these fields hold less than the stored streams. */
  truncated?: boolean;
  /** Whether a stored stream lacks its end. */
  incomplete?: boolean;
  outputError?: string;
  files?: { path: string; size: number }[];
  filesError?: string;
}

/** Returns the path of an application's runs, or with `parts`, of a run or something below it. */
export function runsPath(app: AppId, ...parts: string[]): string {
  return [`${appPath(app)}/runs`, ...parts.map(segment)].join("/");
}

/** Returns the route of the application page on which a run is selected. */
export function runRoute({ namespace, name }: AppId, run: string): string {
  return `${applicationRoute({ namespace, kind: APPS.kind, name })}?${new URLSearchParams({ [RUN_PARAMETER]: run })}`;
}

/** Whether a run has succeeded or failed. Its result then never changes. */
export function isFinished({ state }: Run): boolean {
  return state === "Succeeded" || state === "Failed";
}

/** Returns who or what started a run. */
export function startedBy({ kind, createdBy, release }: Run): string {
  if (kind === "ReleaseCommand") return `Release ${release}`;
  return createdBy ?? "Schedule";
}

/** Explains each part of the output that the server has not stored. */
export function missingOutput({ outputError, incomplete, filesError }: RunOutput): string[] {
  const notes = [];
  if (outputError) notes.push(`The output may be incomplete: ${outputError}`);
  if (incomplete) notes.push("The end of standard output or standard error was not stored.");
  if (filesError) notes.push(`Some files are missing: ${filesError}`);
  return notes;
}
