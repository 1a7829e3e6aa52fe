/** Tests for capability detection and deploy form validation. */
import { expect, test } from "vitest";
import { canServe, getCapabilities, type Module, mergeContainers, type RunningContainer } from "./module";
import { nameFromFile, type Settings, validateSettings } from "./settings";

test.each([
  ["wasi:http/types@0.2.3", "basics"],
  ["wasi:http/outgoing-handler@0.2.3", "http"],
  ["wasi:cli/environment@0.2.3", "environment"],
  ["wasi:sockets/tcp@0.2.3", "sockets"],
  ["coracle:process/processes@0.1.0", "processes"],
  ["coracle_sockets.connect", "sockets"],
  ["wasi_snapshot_preview1.sock_accept", "accept"],
  ["wasi_snapshot_preview1.path_open", "files"],
  ["wasi_snapshot_preview1.fd_write", "basics"],
  ["fermyon:spin/sqlite@2.0.0", "values"],
  ["wasi:logging/logging@0.1.0-draft", "basics"],
  ["wasi:otel/tracing@0.2.0-rc.2", "basics"],
  ["env.path_open", undefined],
])("%s belongs to %s", (name, id) => {
  const { capabilities, unknown } = getCapabilities([name]);
  expect(capabilities.find(({ imports }) => imports.length > 0)?.id).toBe(id);
  expect(unknown).toEqual(id ? [] : [name]);
});

test("does not report the network as inaccessible for a module that accepts connections", () => {
  const ids = (name: string) => getCapabilities([name]).capabilities.map(({ id }) => id);
  expect(ids("wasi_snapshot_preview1.sock_accept")).not.toContain("sockets");
  expect(ids("wasi_snapshot_preview1.fd_write")).toContain("sockets");
});

test("merges container statistics by module", () => {
  const container = (digest: string, size: number) =>
    ({
      name: "app",
      module: { digest },
      instances: 1,
      coldStarts: size,
      warmStarts: 0,
      memoryBytes: size,
      memoryPeakBytes: size,
    }) as RunningContainer;
  expect(mergeContainers([container("a", 2), container("a", 3), container("b", 7)])).toMatchObject([
    { instances: 2, coldStarts: 5, memoryBytes: 5, memoryPeakBytes: 3 },
    { instances: 1 },
  ]);
});

test("derives the application name from the file name", () => {
  expect(["My_App.wasm", "-shop (1).component.wasm"].map(nameFromFile)).toEqual(["my-app", "shop--1"]);
});

const VALID_SETTINGS: Settings = {
  name: "a",
  namespace: "b",
  hosts: "a.test, *.b.test",
  port: "",
  environment: "A=b=c\n",
  args: "",
  replicas: "",
  idleTime: "1h30m",
  issuer: "",
};
test.each([
  {},
  { name: "A" },
  { namespace: "../x" },
  { hosts: "http://a" },
  { port: "70000" },
  { environment: "=x" },
  { replicas: "2" },
  { idleTime: "5" },
])("validates settings %j", (change) => {
  const errors = Object.entries(validateSettings({ ...VALID_SETTINGS, ...change })).filter(([, message]) => message);
  expect(errors.map(([field]) => field)).toEqual(Object.keys(change));
});

test.each([
  [[], ["wasi:http/incoming-handler@0.2.0"], true],
  [["wasi_snapshot_preview1.sock_accept"], ["_start"], true],
  [["wasi:sockets/tcp@0.2.0"], ["wasi:cli/run@0.2.0"], true],
  [["wasi:http/outgoing-handler@0.2.0", "wasi:cli/stdout@0.2.0"], ["wasi:cli/run@0.2.0"], false],
])("canServe with imports %j and exports %j returns %j", (imports, exports, expected) => {
  expect(canServe({ imports, exports } as unknown as Module)).toBe(expected);
});
