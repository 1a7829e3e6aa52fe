/** A virtualized table for any resource, using the server's Table format. */
import "./lists.css";
import { useVirtualizer } from "@tanstack/react-virtual";
import { ArrowDown, ArrowUp } from "lucide-react";
import { type KeyboardEvent, memo, useMemo, useRef, useState } from "react";
import { Link } from "wouter";
import { objectRoute, type Resource } from "../api/resources";
import type { Row } from "../api/types";
import { Age, Status } from "../components";
import { Store, useStore } from "../store";
import { ageToTimestamp, type DisplayColumn, type Order, pluralTitle, sorter, stateTone } from "./columns";

/** Must match the row height in `lists.css`. */
const ROW_PX = 37;
/** The number of rows sampled to estimate column widths. */
const SAMPLED_ROWS = 300;
/** Wide columns shrink to this width before the table scrolls horizontally. */
const TRUNCATED_WIDTH_PX = 280;

const narrowQuery = matchMedia("(width < 760px)");
const narrow = new Store(narrowQuery.matches);
narrowQuery.addEventListener("change", ({ matches }) => narrow.set(matches));

interface ResourceTableProps {
  resource: Resource;
  columns: DisplayColumn[];
  rows: readonly Row[];
}

/** A table that scrolls within its parent. The arrow keys, Page Up, Page Down, Home and End move between rows. */
export default function ResourceTable({ resource, columns: allColumns, rows }: ResourceTableProps) {
  const isNarrow = useStore(narrow);
  const columns = useMemo(() => (isNarrow ? mobileColumnOrder(allColumns) : allColumns), [allColumns, isNarrow]);
  const [order, setOrder] = useState<Order>({ column: "", descending: false });
  const sortedBy = columns.find(({ name }) => name === order.column) ?? allColumns[0];
  const sort = useMemo(() => sortedBy && sorter(sortedBy, order.descending), [sortedBy, order.descending]);
  const sorted = useMemo(() => sort?.(rows) ?? rows, [sort, rows]);
  const widths = useWidths(columns, rows);
  const scroller = useRef<HTMLDivElement>(null);
  const virtualizer = useVirtualizer({
    count: sorted.length,
    getScrollElement: () => scroller.current,
    estimateSize: () => ROW_PX,
    overscan: 6,
  });
  const items = virtualizer.getVirtualItems();
  const onKeyDown = (event: KeyboardEvent) => moveFocus(event, scroller.current, sorted.length);
  const layout = {
    "--columns": widths.map((width) => `minmax(${Math.min(width, TRUNCATED_WIDTH_PX)}px, ${width}fr)`).join(" "),
    minWidth: widths.reduce((sum, width) => sum + Math.min(width, TRUNCATED_WIDTH_PX), 0),
  };
  return (
    <div className="resource-table" ref={scroller}>
      <table aria-label={pluralTitle(resource)} aria-rowcount={sorted.length + 1} style={layout} onKeyDown={onKeyDown}>
        <thead>
          <tr aria-rowindex={1}>
            {columns.map((column) => (
              <Heading
                key={column.name}
                column={column}
                descending={column === sortedBy ? order.descending : undefined}
                onOrder={setOrder}
              />
            ))}
          </tr>
        </thead>
        <tbody style={{ height: sorted.length * ROW_PX }}>
          {items.map(({ index }) => {
            const row = sorted[index];
            const key = `${row?.metadata.namespace}/${row?.metadata.name}`;
            return row && <TableRow key={key} resource={resource} columns={columns} row={row} index={index} />;
          })}
        </tbody>
      </table>
    </div>
  );
}

/** Renders one table cell. */
export function Cell({ column, row }: { column: DisplayColumn; row: Row }) {
  const text = column.text(row);
  if (!text) return <span className="muted">–</span>;
  if (column.role === "time") return <Age time={text} />;
  const [, restarts, age] = /^(\d+) \((\w+) ago\)$/.exec(text) ?? [];
  if (age)
    return (
      <>
        {restarts}{" "}
        <span className="muted">
          (<Age time={ageToTimestamp(age, row.receivedMs)} /> ago)
        </span>
      </>
    );
  if (column.role !== "state" || /^\d+$/.test(text)) return text;
  return <Status tone={stateTone(text)}>{text}</Status>;
}

function Heading(props: { column: DisplayColumn; descending?: boolean; onOrder: (order: Order) => void }) {
  const { column, descending, onOrder } = props;
  const direction = descending ? "descending" : "ascending";
  return (
    <th aria-sort={descending === undefined ? undefined : direction}>
      <button
        type="button"
        title={column.description || undefined}
        onClick={() => onOrder({ column: column.name, descending: descending === false })}
      >
        {column.name}
        {descending !== undefined && (descending ? <ArrowDown /> : <ArrowUp />)}
      </button>
    </th>
  );
}

const TableRow = memo(
  ({ resource, columns, row, index }: Omit<ResourceTableProps, "rows"> & { row: Row; index: number }) => {
    // Do not color Ready if there is a Status column: "0/1" is normal for a completed pod.
    const hasStatus = columns.some(({ name }) => name === "Status");
    return (
      <tr aria-rowindex={index + 2} style={{ top: index * ROW_PX }}>
        {columns.map((column) => {
          const text = column.text(row);
          return (
            <td key={column.name} className={column.role} title={text.length > 32 ? text : undefined}>
              {column.role === "name" && (
                <Link href={objectRoute(resource, row.metadata)}>{text || row.metadata.name}</Link>
              )}
              {column.role !== "name" &&
                (hasStatus && column.name === "Ready" ? text : <Cell column={column} row={row} />)}
            </td>
          );
        })}
      </tr>
    );
  },
);

/** Only two columns fit on a phone, so put the link and the status (or an event's object) first. */
function mobileColumnOrder(columns: DisplayColumn[]): DisplayColumn[] {
  const links = columns.filter(({ role }) => role === "name");
  const seconds = columns.filter(({ name }) => name === "Status" || name === "Object");
  return [...new Set([...links, ...seconds, ...columns])];
}

/** Returns column widths in pixels. Widths only grow, which keeps the layout stable as rows change. */
function useWidths(columns: DisplayColumn[], rows: readonly Row[]): number[] {
  const widest = useRef(new WeakMap<DisplayColumn, number>()).current;
  return useMemo(() => {
    const step = Math.ceil(rows.length / SAMPLED_ROWS);
    const sample = rows.filter((_, index) => index % step === 0);
    return columns.map((column) => {
      const lengths = column.role === "time" ? [] : sample.map((row) => column.text(row).length);
      const letters = Math.max(widest.get(column) ?? column.name.length + 2, ...lengths);
      widest.set(column, letters);
      return Math.round(Math.min(letters, 80) * 7.2) + (column.role === "state" ? 46 : 32);
    });
  }, [columns, rows, widest]);
}

function moveFocus(event: KeyboardEvent, scroller: HTMLElement | null, count: number): void {
  if (!scroller) return;
  const current = Number((event.target as Element).closest("tr")?.ariaRowIndex) - 2;
  const page = Math.floor(scroller.clientHeight / ROW_PX) - 1;
  const step = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, End: count, Home: -count }[event.key];
  if (step === undefined) return;
  event.preventDefault();
  const index = Math.max(0, Math.min(count - 1, current + step));
  const lowest = (index + 2) * ROW_PX - scroller.clientHeight;
  scroller.scrollTop = Math.min(Math.max(scroller.scrollTop, lowest), index * ROW_PX);
  const focus = () => scroller.querySelector<HTMLElement>(`[aria-rowindex="${index + 2}"] a`)?.focus();
  focus();
  // An offscreen row is rendered by the scroll event, which fires before the next frame.
  requestAnimationFrame(focus);
}
