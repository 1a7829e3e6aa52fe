/** A virtualized list of log lines. */
import { useVirtualizer } from "@tanstack/react-virtual";
import { type ReactNode, useCallback, useLayoutEffect, useRef } from "react";
import type { LogLine, LogSource } from "./lines";

interface LogLinesProps {
  lines: readonly LogLine[];
  /** The lowercase search term to highlight. */
  search: string;
  timestamps: boolean;
  /** Labels each line when there are multiple sources. */
  label?: (source: LogSource) => string;
  /** Keeps the last line visible. Scrolling up stops following, and scrolling to the bottom resumes it. */
  follow: boolean;
  onFollow: (follow: boolean) => void;
}

const LINE_PX = 20;
const COLORS = ["accent", "violet", "warn", "ok", "blue"];
const TIME_FORMAT = new Intl.DateTimeFormat("en-GB", {
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  fractionalSecondDigits: 3,
});

/** The scrollable log area. */
export function LogLines({ lines, search, timestamps, label, follow, onFollow }: LogLinesProps) {
  const scroller = useRef<HTMLDivElement>(null);
  const lastTop = useRef(0);
  const colors = useRef(new Map<string, string | undefined>()).current;
  const virtualizer = useVirtualizer({
    count: lines.length,
    getScrollElement: () => scroller.current,
    getItemKey: useCallback((index: number) => lines[index]?.id ?? -1, [lines]),
    estimateSize: () => LINE_PX,
    overscan: 20,
    useFlushSync: false,
  });
  useLayoutEffect(() => {
    if (follow && scroller.current) scroller.current.scrollTop = scroller.current.scrollHeight;
  });
  const onScroll = ({ currentTarget: { scrollTop, scrollHeight, clientHeight } }: React.UIEvent) => {
    const atEnd = scrollHeight - scrollTop - clientHeight < LINE_PX;
    if (atEnd ? scrollTop > lastTop.current : scrollTop < lastTop.current) onFollow(atEnd);
    lastTop.current = scrollTop;
  };
  return (
    <div
      className="log mono"
      ref={scroller}
      role="log"
      aria-label="Log"
      aria-live="off"
      tabIndex={0}
      onScroll={onScroll}
    >
      <div style={{ height: virtualizer.getTotalSize() }}>
        {virtualizer.getVirtualItems().map(({ index, key, start }) => {
          const line = lines[index];
          if (!line) return null;
          const origin = label?.(line.source);
          if (origin && !colors.has(origin)) colors.set(origin, COLORS[colors.size % COLORS.length]);
          return (
            <div
              key={key}
              className="log-line"
              data-index={index}
              ref={virtualizer.measureElement}
              style={{ top: start }}
            >
              {timestamps && line.time && (
                <time dateTime={line.time}>{TIME_FORMAT.format(Date.parse(line.time) || 0)}</time>
              )}
              {origin && (
                <span className="log-origin" title={line.source.pod} style={{ color: `var(--${colors.get(origin)})` }}>
                  {origin}
                </span>
              )}
              <span className="log-text">{highlight(line.text, search)}</span>
            </div>
          );
        })}
      </div>
    </div>
  );
}

function highlight(text: string, search: string): ReactNode {
  if (!search) return text;
  const pattern = new RegExp(`(${search.replace(/[^\w\s]/g, "\\$&")})`, "i");
  return text.split(pattern).map((part, index) => (index % 2 === 1 ? <mark key={index}>{part}</mark> : part));
}
