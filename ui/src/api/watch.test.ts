import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { ApiError, json } from "./client";
import { apiPath, PODS } from "./resources";
import { type StreamOptions, streamLines } from "./socket";
import { disconnected, Watch } from "./watch";

vi.mock("./socket");
vi.stubGlobal("requestAnimationFrame", (callback: () => void) => setTimeout(callback, 16));
vi.mock("./client", async (original) => ({ ...(await original<object>()), json: vi.fn() }));

const object = (name: string, resourceVersion = "1") => ({ metadata: { name, resourceVersion } });
const page = (names: string[], metadata: object) => ({ items: names.map((name) => object(name)), metadata });
const settle = () => vi.advanceTimersByTimeAsync(10_000);

let stream: {
  query: StreamOptions["query"];
  send: (type: string, object: object) => void;
  fail: (error: Error) => void;
};
let watch: Watch;
const names = () => watch.store.get().items.map(({ metadata }) => metadata.name);

beforeEach(async () => {
  vi.useFakeTimers();
  vi.mocked(json)
    .mockReset()
    .mockResolvedValueOnce(page(["a"], { continue: "next" }))
    .mockResolvedValueOnce(page(["b"], { resourceVersion: "5" }));
  vi.mocked(streamLines).mockImplementation(
    (_, { query, onLine, onOpen }) =>
      new Promise((_, fail) => {
        const send = (type: string, object: object) => {
          try {
            onLine(JSON.stringify({ type, object }));
          } catch (error) {
            fail(error);
          }
        };
        stream = { query, send, fail };
        onOpen?.();
      }),
  );
  watch = new Watch({ path: "/pods", format: "objects" });
  await settle();
});

afterEach(() => watch.stop());

test("applies events after a paginated list and publishes them in a batch", async () => {
  expect(names()).toEqual(["a", "b"]);
  expect(stream.query?.resourceVersion).toBe("5");
  const published = vi.fn();
  watch.store.subscribe(published);
  stream.send("ADDED", object("c", "6"));
  stream.send("DELETED", object("a", "7"));
  await settle();
  expect(names()).toEqual(["b", "c"]);
  expect(published).toHaveBeenCalledOnce();
});

test("resumes an interrupted watch from the last bookmark", async () => {
  stream.send("BOOKMARK", { metadata: { resourceVersion: "9" } });
  stream.fail(new ApiError(0, "gone"));
  await vi.advanceTimersByTimeAsync(0);
  expect([disconnected.get(), names()]).toEqual([1, ["a", "b"]]);
  await settle();
  expect([disconnected.get(), watch.store.get().error, stream.query?.resourceVersion]).toEqual([0, undefined, "9"]);
});

test("relists when the resource version has expired", async () => {
  vi.mocked(json).mockResolvedValueOnce(page(["z"], { resourceVersion: "20" }));
  stream.send("ERROR", { code: 410 });
  await settle();
  expect([names(), stream.query?.resourceVersion]).toEqual([["z"], "20"]);
});

test("does not retry after a 403", async () => {
  stream.fail(new ApiError(403, "no"));
  await settle();
  expect([disconnected.get(), watch.store.get().error?.code]).toEqual([0, 403]);
});

test("prevents path traversal through object names", () => {
  const resolved = (namespace: string, name: string) => new URL(apiPath(PODS, namespace, name), "http://a").pathname;
  expect(resolved("..", "../secrets?x")).toBe("/api/v1/namespaces/%00/pods/..%2Fsecrets%3Fx");
});
