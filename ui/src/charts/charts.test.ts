/** Tests for metrics history, chart geometry and units. */
import { expect, test } from "vitest";
import { buildPaths, timeSpan } from "./geometry";
import { History, USAGE } from "./history";
import { axisMax, BYTES, CORES, PERCENT, RATE, SECONDS } from "./units";

const pod = (id: number, name: string) => ({ id, kind: "pod" as const, name });

test("continues series across streams with new IDs and drops old samples", () => {
  const history = new History(10);
  history.add({ time: 100, series: [pod(0, "a")], points: [[0, 9, 0]] });
  history.add({
    time: 105,
    series: [pod(1, "b")],
    points: [
      [0, 1, 0],
      [1, 2, 0],
    ],
  });
  history.add({ kinds: ["pod"] });
  history.add({ time: 110, series: [pod(0, "b")], points: [[0, 4, 0]] });
  history.add({ time: 110, points: [[0, 4, 0]] });
  history.add({ time: 115 });
  const all = history.select("pod");
  expect(history.times).toEqual([105, 110, 115]);
  expect(history.sum(all, USAGE.cores)).toEqual([3, 4, 0]);
  expect(history.max(all, USAGE.cores)).toEqual([2, 4, null]);
  expect(history.count(all)).toEqual([2, 1, 0]);
  expect(
    history.sum(
      history.select("pod", ({ name }) => name === "b"),
      USAGE.cores,
    ),
  ).toEqual([2, 4, 0]);
});

test("a line breaks where a value is missing", () => {
  expect(buildPaths([0, 1, 2, 4], [0, 2, null, 1], { from: 0, to: 4 }, 2).line).toBe("M0,1000L250,0h0M1000,500h0");
});

test("the span grows with the history", () => {
  expect([5, 400, 3000].map((known) => 5000 - timeSpan([5000 - known, 5000], 3600).from)).toEqual([120, 900, 3600]);
});

test.each([
  [BYTES, 1536, "1.5 KiB", "1 MiB"],
  [BYTES, 5 << 20, "5 MiB", "8 MiB"],
  [CORES, 0.25, "250m", "400m"],
  [CORES, 1.5, "1.5 cores", "2 cores"],
  [RATE, 0, "0/s", "1/s"],
  [RATE, 12345.6, "12,346/s", "20,000/s"],
  [SECONDS, 0.00421, "4.21 ms", "6 ms"],
  [PERCENT, 0.00001, "<0.01%", "1%"],
])("units %#", (unit, value, text, end) => {
  expect([unit.format(value), unit.format(axisMax(unit, value))]).toEqual([text, end]);
});
