import { expect, test } from "vitest";
import { builtIn } from "../api/resources";
import type { Column, Row } from "../api/types";
import { type DisplayColumn, displayColumns, filterRows, pluralTitle, sorter, stateTone } from "./columns";

const column = (name: string, priority = 0): Column => ({ name, type: "string", priority });
const row = (cells: unknown[], metadata = {}): Row => ({
  cells,
  receivedMs: Date.parse("2030-01-01T12:00:00Z"),
  metadata: { name: String(cells[0]), uid: "u", ...metadata },
});
const NARROW = { wide: false, namespace: false };

test("shows wide and namespace columns when enabled", () => {
  const columns = [column("Name"), column("Status"), column("IP", 1)];
  const names = (options: typeof NARROW) => displayColumns(columns, options).map(({ name }) => name);
  expect(names(NARROW)).toEqual(["Name", "Status"]);
  expect(names({ wide: true, namespace: true })).toEqual(["Name", "Namespace", "Status", "IP"]);
});

test("converts server-formatted ages to timestamps", () => {
  const [seen] = displayColumns([column("Last Seen"), column("Reason")], NARROW);
  expect(seen?.text(row(["5m3s (x4 over 9m)"]))).toBe("2030-01-01T11:54:57.000Z");
  expect(seen?.text(row(["<unknown>"]))).toBe("");
});

test("sorts names in natural order and ages newest first", () => {
  const [name, age] = displayColumns([column("Name"), column("Age")], NARROW) as [DisplayColumn, DisplayColumn];
  const rows = [10, 9, 100].map((n, day) => row([`web-${n}`], { creationTimestamp: `2029-01-0${day + 1}T00:00:00Z` }));
  const order = (by: DisplayColumn, descending: boolean) => sorter(by, descending)(rows).map(({ cells }) => cells[0]);
  expect(order(name, false)).toEqual(["web-9", "web-10", "web-100"]);
  expect(order(name, true)).toEqual(["web-100", "web-10", "web-9"]);
  expect(order(age, false)).toEqual(["web-100", "web-9", "web-10"]);
});

test("filters by text and labels together", () => {
  const rows = [
    row(["a", "Running"], { labels: { app: "web" } }),
    row(["b", "Running"]),
    row(["c", "Error"], { labels: { app: "web" } }),
  ];
  expect(filterRows(rows, "RUN app=web")).toEqual([rows[0]]);
});

test.each([
  ["Running", "ok"],
  ["NotReady", "error"],
  ["Ready,SchedulingDisabled", "warn"],
  ["Init:CrashLoopBackOff", "error"],
  ["Completed", "neutral"],
  ["1/2", "warn"],
  ["2/2", "ok"],
  ["0/0", "neutral"],
])("status %s has tone %s", (state, tone) => expect(stateTone(state)).toBe(tone));

test("capitalizes plural names like their kind", () => {
  expect(pluralTitle(builtIn("", "networkpolicies", "NetworkPolicy"))).toBe("NetworkPolicies");
});
