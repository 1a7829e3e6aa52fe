import type { ContainerStatus } from "kubernetes-types/core/v1";
import { expect, test } from "vitest";
import { type LogLine, logSources, merge, parseLine } from "./lines";

test("escapes and control characters are removed", () => {
  const raw = "2030-01-01T00:00:00.5Z \x1b[31mred\x1b[0m \x1b]8;;javascript:x\x07link\x1b]8;;\x1b\\ \u202eab\r\x1bc";
  expect(parseLine(raw)).toEqual({ time: "2030-01-01T00:00:00.500000000Z", text: "red link ab" });
});

test("lines are merged by time, and the oldest are dropped", () => {
  const line = (id: number, time: string) => ({ id, time }) as LogLine;
  expect(merge([line(0, "1"), line(1, "3")], [line(2, "2"), line(3, "3")], 3).map(({ id }) => id)).toEqual([2, 1, 3]);
});

test("keeps the source key while a container waits to restart", () => {
  const keys = (status: Partial<ContainerStatus>, previous = false) => {
    const containerStatuses = [{ name: "c", ...status } as ContainerStatus];
    const pod = {
      metadata: { name: "p", uid: "u" },
      spec: { containers: [{ name: "c" }] },
      status: { containerStatuses },
    };
    return logSources([pod], previous).map(({ key }) => key);
  };
  const lastState = { terminated: { exitCode: 1, containerID: "1" } };
  expect(keys({ state: { waiting: {} } })).toEqual([]);
  expect(keys({ containerID: "1", state: { running: {} } })).toEqual(["u/c/1"]);
  expect(keys({ containerID: "1", state: { waiting: {} }, lastState })).toEqual(["u/c/1"]);
  expect(keys({ containerID: "2", state: { running: {} }, lastState })).toEqual(["u/c/2"]);
  expect(keys({ containerID: "2", state: { running: {} }, lastState }, true)).toEqual(["u/c/1"]);
});
