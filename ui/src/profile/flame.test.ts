import { expect, test } from "vitest";
import { type Box, type Frame, layOut, matchingTime, neighbor, parseFolded } from "./flame";

const FOLDED = "main;log 200\nmain;parse;<T as Read>::read 500\nmain;parse;parse 100\nmain 199\nmain;tiny 1\n";
const summary = (boxes: Box[]) =>
  boxes.map(({ frame, depth, left, width }) => `${depth} ${frame.name} ${left.toFixed(2)}+${width.toFixed(2)}`);

test("merges stacks, orders callees by time and omits narrow frames", () => {
  const root = parseFolded(`${FOLDED}no time\nnegative -5\n 7\n`);
  expect(root.children[0]).toMatchObject({ name: "main", total: 1000, self: 199 });
  expect(summary(layOut(root))).toEqual([
    "0 all 0.00+1.00",
    "1 main 0.00+1.00",
    "2 parse 0.00+0.60",
    "3 <T as Read>::read 0.00+0.50",
    "3 parse 0.50+0.10",
    "2 log 0.60+0.20",
  ]);
  expect(layOut(parseFolded(""))).toEqual([]);
});

test("zooming gives a frame and its callers the full width", () => {
  const tiny = parseFolded(FOLDED).children[0]?.children[2] as Frame;
  expect(summary(layOut(tiny))).toEqual(["0 all 0.00+1.00", "1 main 0.00+1.00", "2 tiny 0.00+1.00"]);
});

test("search counts recursive calls once", () => {
  const root = parseFolded(FOLDED);
  expect(["PARSE", "read", "all", ""].map((query) => matchingTime(root, query))).toEqual([600, 500, 0, 0]);
});

test("arrow keys move between callers, callees and neighbors", () => {
  const boxes = layOut(parseFolded(FOLDED));
  const move = (key: string) => neighbor(boxes, boxes[2] as Box, key)?.frame.name;
  expect(["ArrowUp", "ArrowDown", "ArrowLeft", "ArrowRight"].map(move)).toEqual([
    "main",
    "<T as Read>::read",
    undefined,
    "log",
  ]);
});
