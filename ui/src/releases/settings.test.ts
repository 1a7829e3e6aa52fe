/** Tests for the conversion of form edits to PATCH parameters. */
import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { ApiError } from "../api/client";
import { FIELDS, type Field, fieldError, fieldText, nameFromFile, SETTINGS, toParameters } from "./settings";

test.each<[Field, string, string, object]>([
  ["memory", "64Mi", " 64Mi", {}],
  ["memory", "64Mi", "1Gi", { memory: ["1Gi"] }],
  ["memory", "64Mi", "", { unset: ["memory"] }],
  ["env", "A=1\nB=2\nC=3", "A=1\nB =b=c\n", { unset: ["env:C"], env: ["B=b=c"] }],
  ["hosts", "a, b", "b c", { unset: ["host:a"], host: ["c"] }],
  ["hosts", "a, b", "b, a", { unset: ["host"], host: ["b", "a"] }],
  ["args", "-v", "-v\nx", { arg: ["-v", "x"] }],
  ["type", "", "Job", { type: ["Job"] }],
  ["eachNode", "a=1, b=2", "a=3", { unset: ["eachNode:b"], eachNode: ["a=3"] }],
  ["schedules", "0 3 * * * /a", "", { unset: ["schedule:0 3 * * * /a"] }],
])("sends only the change of %s from %j to %j", (field, before, after, expected) => {
  expect(toParameters({ before: { [field]: before }, after: { [field]: after } })).toEqual(expected);
});

test("preserves items that do not fit on a line", () => {
  const arg = ["a\nb", "", '"quoted"', " c "];
  expect(toParameters({ before: {}, after: { args: fieldText({ args: arg }, "args") } })).toEqual({ arg });
});

test("formats maps and schedules as their parameters", () => {
  const spec = { env: { A: "b=c", D: "" }, schedules: [{ cron: "@daily" }, { cron: "0 3 * * *", path: "/a" }] };
  expect(fieldText(spec, "env")).toBe("A=b=c\nD=");
  expect(fieldText(spec, "schedules")).toBe("@daily\n0 3 * * * /a");
});

test.each([
  ["hosts", "rejected"],
  ["spec.hosts[1]", "rejected"],
  ["hostPath", undefined],
  [undefined, undefined],
])("finds the error of hosts in a cause for %s", (field, expected) => {
  expect(fieldError(new ApiError(400, "", [{ field, message: "rejected" }]), "hosts")).toBe(expected);
});

test("has the same settings as the server", () => {
  const source = readFileSync(new URL("../../../crates/apps/apps-types/src/settings.rs", import.meta.url), "utf8");
  const rows = source.matchAll(
    /(?:single|repeated)\("(\w+)", (?:"(\w+)", )?(?:Shape::(List|Map|Schedules|Arguments))?/g,
  );
  const server = [...rows].map(([, field, parameter = field, shape]) => `${field} ${parameter} ${shape}`);
  const own = FIELDS.map((field) => `${field} ${SETTINGS[field].parameter ?? field} ${SETTINGS[field].shape}`);
  expect(own.sort()).toEqual(server.sort());
});

test("derives the application name from the file name", () => {
  expect(["My_App.wasm", "-shop (1).tar.gz"].map(nameFromFile)).toEqual(["my-app", "shop--1"]);
});
