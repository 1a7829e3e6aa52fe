import { expect, test } from "vitest";
import { shareStructure } from "./structuralSharing";

test("shares equal subtrees without changing the value", () => {
  const previous = { spec: { ports: [{ port: 80 }, { port: 81 }], labels: { a: "b" } }, none: [], gone: 1 };
  const text = '{"spec":{"ports":[{"port":80}],"labels":{"a":"b"}},"none":{},"__proto__":{}}';
  const shared = shareStructure(JSON.parse(text), previous);
  expect(JSON.stringify(shared)).toBe(text);
  expect(shared.spec.labels).toBe(previous.spec.labels);
  expect(shared.spec.ports[0]).toBe(previous.spec.ports[0]);
  expect(shareStructure(structuredClone(previous), previous)).toBe(previous);
});
