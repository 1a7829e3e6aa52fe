/** Builds a call tree from folded stacks, and lays it out as a flame graph. */

/** A function, as reached through one chain of callers. */
export interface Frame {
  /** Unique within the tree. */
  id: number;
  name: string;
  parent?: Frame;
  /** CPU time in the function and its callees, in microseconds. */
  total: number;
  /** CPU time in the function itself, in microseconds. */
  self: number;
  /** Callees, with the most expensive first. */
  children: Frame[];
}

/** A frame's place in the graph. `left` and `width` are fractions of the graph's width. */
export interface Box {
  frame: Frame;
  depth: number;
  left: number;
  width: number;
}

/** Narrower frames appear only after zooming. This bounds the number of elements in a row. */
const MIN_WIDTH = 1 / 400;
/** Deeper frames are ignored. Nodes send fewer. */
const MAX_DEPTH = 128;

/** Parses lines such as `main;parse 1500`. Ignores other lines. */
export function parseFolded(text: string): Frame {
  const root: Frame = { id: 0, name: "all", total: 0, self: 0, children: [] };
  const callees = new Map<Frame, Map<string, Frame>>();
  let nextId = 1;
  for (const line of text.split("\n")) {
    const end = line.lastIndexOf(" ");
    const time = Number(line.slice(end + 1));
    if (end < 1 || !Number.isSafeInteger(time) || time <= 0) continue;
    let frame = root;
    root.total += time;
    for (const name of line.slice(0, end).split(";", MAX_DEPTH)) {
      const byName = callees.get(frame) ?? new Map<string, Frame>();
      callees.set(frame, byName);
      frame = byName.get(name) ?? { id: nextId++, name, parent: frame, total: 0, self: 0, children: [] };
      byName.set(name, frame);
      frame.total += time;
    }
    frame.self += time;
  }
  for (const [frame, byName] of callees) frame.children = [...byName.values()].sort((a, b) => b.total - a.total);
  return root;
}

/** Lays out the graph in depth-first order. `zoomed` and its callers take the full width. */
export function layOut(zoomed: Frame): Box[] {
  const callers: Frame[] = [];
  for (let frame = zoomed.parent; frame; frame = frame.parent) callers.unshift(frame);
  const boxes = callers.map((frame, depth) => ({ frame, depth, left: 0, width: 1 }));
  const place = (frame: Frame, depth: number, left: number) => {
    const width = frame.total / zoomed.total;
    if (!(width >= MIN_WIDTH)) return;
    boxes.push({ frame, depth, left, width });
    let next = left;
    for (const child of frame.children) {
      place(child, depth + 1, next);
      next += child.total / zoomed.total;
    }
  };
  place(zoomed, callers.length, 0);
  return boxes;
}

/** Whether a function's name contains `query`, ignoring case. */
export function matches(frame: Frame, query: string): boolean {
  return query !== "" && frame.parent !== undefined && frame.name.toLowerCase().includes(query.toLowerCase());
}

/** The CPU time in matching functions and their callees. Nested matches count once. */
export function matchingTime(frame: Frame, query: string): number {
  return matches(frame, query) ? frame.total : frame.children.reduce((sum, it) => sum + matchingTime(it, query), 0);
}

/** The box that an arrow key moves to: the caller, the first callee, or the next box in the row. */
export function neighbor(boxes: readonly Box[], from: Box, key: string): Box | undefined {
  const row = boxes.filter(({ depth }) => depth === from.depth);
  switch (key) {
    case "ArrowUp":
      return boxes.find(({ frame }) => frame === from.frame.parent);
    case "ArrowDown":
      return boxes.find(({ frame }) => frame.parent === from.frame);
    case "ArrowLeft":
      return row[row.indexOf(from) - 1];
    case "ArrowRight":
      return row[row.indexOf(from) + 1];
    default:
      return undefined;
  }
}
