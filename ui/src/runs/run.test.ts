/** Tests for the paths and descriptions of runs. */
import { expect, test } from "vitest";
import { missingOutput, type Run, runRoute, runsPath, startedBy } from "./run";

const app = { namespace: "team", name: "task" };

// Threat model: Runs
test("keeps the names that a link or a run chooses inside the path of the runs", () => {
  const runs = "/coracle/v1/namespaces/team/apps/task/runs";
  expect(runsPath(app, "../stop?", "cancel")).toBe(`${runs}/..%2Fstop%3F/cancel`);
  expect(runsPath(app, "a", "files", "..", "b#?.txt")).toBe(`${runs}/a/files/%00/b%23%3F.txt`);
  expect(runRoute(app, "a&b")).toBe("/applications/team/App/task?run=a%26b");
});

test.each<[Partial<Run>, string]>([
  [{ createdBy: "ada" }, "ada"],
  [{}, "Schedule"],
  [{ kind: "ReleaseCommand", release: 2 }, "Release 2"],
])("names what started %j", (fields, expected) => {
  expect(startedBy({ name: "a", kind: "Job", state: "Running", attempts: 1, createdAt: "", ...fields })).toBe(expected);
});

test("reports only output that was not stored as missing", () => {
  expect(missingOutput({ truncated: true })).toEqual([]);
  expect(missingOutput({ outputError: "the node was lost", incomplete: true, filesError: "too many" })).toEqual([
    "The output may be incomplete: the node was lost",
    "The end of standard output or standard error was not stored.",
    "Some files are missing: too many",
  ]);
});
