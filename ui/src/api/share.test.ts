import { expect, test } from "vitest";
import { share } from "./share";

test("shares equal subtrees without changing the value", () => {
  const like = { spec: { ports: [{ port: 80 }, { port: 81 }], labels: { a: "b" } }, none: [], gone: 1 };
  const text = '{"spec":{"ports":[{"port":80}],"labels":{"a":"b"}},"none":{},"__proto__":{}}';
  const shared = share(JSON.parse(text), like);
  expect(JSON.stringify(shared)).toBe(text);
  expect(shared.spec.labels).toBe(like.spec.labels);
  expect(shared.spec.ports[0]).toBe(like.spec.ports[0]);
  expect(share(structuredClone(like), like)).toBe(like);
});
