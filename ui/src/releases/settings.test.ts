/** Tests for the conversion of form edits to PATCH parameters. */
import { expect, test } from "vitest";
import { fieldText, nameFromFile, type Option, toParameters } from "./settings";

test.each<[Option, string, string, object]>([
  ["memory", "64Mi", " 64Mi", {}],
  ["memory", "64Mi", "1Gi", { memory: ["1Gi"] }],
  ["memory", "64Mi", "", { unset: ["memory"] }],
  ["env", "A=1\nB=2\nC=3", "A=1\nB =b=c\n", { unset: ["env:C"], env: ["B=b=c"] }],
  ["host", "a, b", "b c", { unset: ["host:a"], host: ["c"] }],
  ["host", "a, b", "b, a", { unset: ["host"], host: ["b", "a"] }],
  ["arg", "-v", "-v\nx", { arg: ["-v", "x"] }],
  ["schedule", "0 3 * * * /a", "", { unset: ["schedule:0 3 * * * /a"] }],
])("sends only the change of %s from %j to %j", (option, before, after, expected) => {
  expect(toParameters({ before: { [option]: before }, after: { [option]: after } })).toEqual(expected);
});

test("preserves items that do not fit on a line", () => {
  const arg = ["a\nb", "", '"quoted"', " c "];
  expect(toParameters({ before: {}, after: { arg: fieldText({ arg }, "arg") } })).toEqual({ arg });
});

test("derives the application name from the file name", () => {
  expect(["My_App.wasm", "-shop (1).tar.gz"].map(nameFromFile)).toEqual(["my-app", "shop--1"]);
});
