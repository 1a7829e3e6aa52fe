/** Tests for the presentation of an App's traffic. */
import { expect, test } from "vitest";
import { TRAFFIC } from "../charts/history";
import { describeGaps, type Traffic, toHistory } from "./traffic";

test("converts counts to rates, and leaves a gap in the latency of an idle minute", () => {
  const latency = { p50: 0.1, p95: 0.2, p99: 0.3 };
  const history = toHistory([
    { start: "1970-01-01T00:01:00Z", seconds: 60, requests: 0, clientErrors: 0, serverErrors: 0 },
    { start: "1970-01-01T00:02:00Z", seconds: 20, requests: 60, clientErrors: 1, serverErrors: 10, latency },
  ]);
  const series = history.select("route");
  expect(history.times).toEqual([120, 140]);
  expect(history.sum(series, TRAFFIC.requests)).toEqual([0, 3]);
  expect(history.sum(series, TRAFFIC.errors)).toEqual([0, 0.5]);
  expect(history.max(series, TRAFFIC.p95)).toEqual([null, 0.2]);
});

test("does not derive a rate from the first second of a minute", () => {
  const history = toHistory([
    { start: "1970-01-01T00:01:00Z", seconds: 60, requests: 600, clientErrors: 0, serverErrors: 0 },
    { start: "1970-01-01T00:02:00Z", seconds: 1, requests: 10, clientErrors: 0, serverErrors: 0 },
  ]);
  expect(history.times).toEqual([121]);
  expect(history.sum(history.select("route"), TRAFFIC.requests)).toEqual([10]);
});

test("names the gateways whose requests are missing", () => {
  const complete: Traffic = { intervals: [], failures: [], gateways: 4, incompleteGateways: 0, gaps: [] };
  expect(describeGaps(complete)).toBe("");
  expect(describeGaps({ ...complete, incompleteGateways: 3, gaps: [{ node: "a", reason: "Offline" }] })).toBe(
    "The gateway on a is offline. Other gateways with missing requests: 2.",
  );
});
