import { expect, test } from "vitest";
import { positionAt } from "./position";
import { resolveReferences, type Schema, validate } from "./schema";
import { mergePatch, parseDocuments, parseObjects, toYaml } from "./yaml";

const at = (text: string) => positionAt(text.replace("|", ""), text.indexOf("|"));

test.each([
  ["spec:\n  rep|", "spec", "key", "rep"],
  ["spec:\n  containers:\n  - name: a\n    im|", "spec.containers.[]", "key", "im"],
  ["spec:\n  containers:\n    - name: a\n      ports:\n        - |", "spec.containers.[].ports.[]", "key", ""],
  ["spec:\n  containers:\n  - name: a\n    env:\n    - name: b\n  - na|", "spec.containers.[]", "key", "na"],
  [
    "spec:\n  containers:\n  - env:\n    - name: b\n\n    # why\n    imagePullPolicy: Al|",
    "spec.containers.[].imagePullPolicy",
    "value",
    "Al",
  ],
  ["spec:\n  containers:\n  - name: a\n  res|", "spec", "key", "res"],
  ["spec:\n  a: 1\n---\nki|", "", "key", "ki"],
])("resolves the cursor position in %j", (text, path, typing, word) => {
  expect({ ...at(text), path: at(text)?.path.join(".") }).toMatchObject({ path, typing, word });
});

test("collects sibling keys only from the current list item", () => {
  expect(at("c:\n- other: 1\n- name: a\n  env:\n  - deep: 1\n  |\n  image: b\n- next: 1")?.siblings).toEqual([
    "env",
    "name",
    "image",
  ]);
});

test("does not autocomplete in comments", () => expect(at("a: 1 # b|")).toBeUndefined());

test("reports each validation error at its location", () => {
  const root: Schema = {
    type: "object",
    properties: {
      replicas: { type: "integer" },
      policy: { type: "string", enum: ["Always"] },
      port: { "x-kubernetes-int-or-string": true },
      labels: { type: "object", additionalProperties: { type: "string" } },
      free: { type: "object", properties: {}, "x-kubernetes-preserve-unknown-fields": true },
      items: { type: "array", items: { allOf: [{ $ref: "#/components/schemas/item" }] } },
    },
  };
  const item: Schema = {
    type: "object",
    required: ["name"],
    properties: { name: { type: "string" }, next: { $ref: "#/components/schemas/item" } },
  };
  resolveReferences({ root, item });
  const text =
    "replicas: two\npolicy: Never\nport: 80\nlabels: {v: 1}\nfree: {any: 1}\nconstructor: 1\nitems:\n- next: {name: a, typo: 1}";
  const problems = validate(parseDocuments(text)[0]?.contents ?? null, root);
  expect(problems.map(({ from, to, message }) => `${text.slice(from, to)}: ${message}`)).toEqual([
    "two: Expected an integer.",
    "Never: Expected one of: Always.",
    "1: Expected a string. Quote the value.",
    "constructor: Unknown field constructor.",
    "next: Missing required field name.",
    "typo: Unknown field typo.",
  ]);
});

test("parses YAML like kubectl", () => {
  expect(parseObjects("---\nmode: 0644\nflag: yes\nday: 2030-01-01\nat: 12:30\n---\n# nothing\n")).toEqual([
    { mode: 420, flag: true, day: "2030-01-01", at: "12:30" },
  ]);
  expect(() => parseObjects("a: 1\na: 2")).toThrow("Line 2");
});

test("round-trips strings that resemble other types", () => {
  const object = {
    y: "yes",
    a: "0644",
    b: "1e3",
    c: "null",
    d: "x\n  y\n",
    e: "2030-01-01T00:00:00Z",
    f: "",
    g: "a\r\nb",
  };
  expect(parseObjects(toYaml(object))).toEqual([object]);
});

test("merge patches contain only changed fields", () => {
  const before = { same: { a: [1] }, spec: { keep: 1, gone: 2, list: [1] }, annotations: { seen: "x" } };
  const after = { same: { a: [1] }, spec: { keep: 1, list: [1, 2], constructor: 0 } };
  expect(mergePatch(before, after)).toEqual({
    spec: { gone: null, list: [1, 2], constructor: 0 },
    annotations: { seen: null },
  });
});
