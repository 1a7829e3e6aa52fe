/** An interactive flame graph. It is one tab stop, and the arrow keys move between its frames. */
import { Download, ZoomOut } from "lucide-react";
import { type KeyboardEvent, useMemo, useRef, useState } from "react";
import { PERCENT, SECONDS } from "../charts/units";
import { Button, SearchField, saveFile } from "../components";
import { type Frame, layOut, matches, matchingTime, neighbor, parseFolded } from "./flame";

const ROW_PIXELS = 24;

/** Shows folded stacks. `name` is the base name of the downloaded file. */
export function FlameGraph({ folded, name }: { folded: string; name: string }) {
  const root = useMemo(() => parseFolded(folded), [folded]);
  const [zoomed, setZoomed] = useState(root);
  const [focused, setFocused] = useState(root);
  const [hovered, setHovered] = useState<Frame>();
  const [query, setQuery] = useState("");
  const graph = useRef<HTMLFieldSetElement>(null);
  const boxes = useMemo(() => layOut(zoomed), [zoomed]);
  const matched = useMemo(() => matchingTime(root, query), [root, query]);
  const active = boxes.find(({ frame }) => frame === focused) ?? boxes[0];
  const rows = boxes.reduce((max, { depth }) => Math.max(max, depth + 1), 0);
  const share = (time: number) => `${SECONDS.format(time / 1e6)} (${PERCENT.format(time / root.total)})`;
  const describe = (frame: Frame) => `${frame.name}: total ${share(frame.total)}, self ${share(frame.self)}`;
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "Escape") setZoomed(root);
    if (!event.key.startsWith("Arrow") || event.altKey || event.metaKey || !active) return;
    event.preventDefault();
    const next = neighbor(boxes, active, event.key);
    if (next) graph.current?.querySelectorAll("button")[boxes.indexOf(next)]?.focus();
  };
  return (
    <>
      <div className="row">
        <SearchField label="Search functions" value={query} onChange={setQuery} />
        <Button icon={ZoomOut} isDisabled={zoomed === root} onPress={() => setZoomed(root)}>
          Reset zoom
        </Button>
        <Button icon={Download} aria-label="Download profile" onPress={() => saveFile(`${name}.folded`, [folded])} />
        <span className="muted" role="status">
          {query && `Matches: ${share(matched)}`}
        </span>
      </div>
      <div className="card flame-card">
        <p className="flame-details mono">{describe(hovered ?? active?.frame ?? root)}</p>
        <fieldset
          ref={graph}
          className="flame-graph"
          aria-label="Flame graph. Use the arrow keys to move, and Enter to zoom."
          style={{ height: `${rows * ROW_PIXELS}px` }}
          onKeyDown={onKeyDown}
          onMouseLeave={() => setHovered(undefined)}
        >
          {boxes.map(({ frame, depth, left, width }) => (
            <button
              key={frame.id}
              type="button"
              className="mono truncate"
              style={{ top: `${depth * ROW_PIXELS}px`, left: `${left * 100}%`, width: `${width * 100}%` }}
              data-tone={matches(frame, query) ? "warn" : frame.total > zoomed.total ? "neutral" : "info"}
              tabIndex={frame === active?.frame ? 0 : -1}
              aria-label={describe(frame)}
              onClick={() => setZoomed(frame)}
              onMouseEnter={() => setHovered(frame)}
              onFocus={() => {
                setFocused(frame);
                setHovered(undefined);
              }}
            >
              {frame.name}
            </button>
          ))}
        </fieldset>
      </div>
    </>
  );
}
