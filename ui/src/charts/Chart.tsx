/** Time series charts. Hover or use the arrow keys to inspect a sample. */
import "./charts.css";
import { type KeyboardEvent, type PointerEvent, useState } from "react";
import { buildPaths, maxValue, nearest, SIZE, timeSpan, timeToX } from "./geometry";
import type { History, Values } from "./history";
import { axisMax, formatValue, RATE, type Unit } from "./units";

/** One line of a chart. */
export interface ChartLine {
  /** Required if the chart has multiple lines. */
  label?: string;
  color: "accent" | "error" | "violet" | "blue" | "muted" | "ok";
  values: Values;
}

interface ChartProps {
  title: string;
  unit: Unit;
  history: History;
  /** The first line provides the headline value. */
  lines: [ChartLine, ...ChartLine[]];
  /** Returns the note shown next to the headline for a sample index. */
  note?: (index: number) => string | undefined;
}

/** A card that shows the latest value and a line chart. */
export function Chart({ title, unit, history, lines, note }: ChartProps) {
  const { times } = history;
  const [selectedTime, setSelectedTime] = useState<number>();
  const picked = selectedTime === undefined ? -1 : times.indexOf(selectedTime);
  const index = picked < 0 ? times.length - 1 : picked;
  const span = timeSpan(times, history.seconds);
  const top = axisMax(unit, Math.max(...lines.map(({ values }) => maxValue(values))));
  const [main, ...others] = lines;
  const onPointerMove = ({ clientX, currentTarget }: PointerEvent) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    setSelectedTime(times[nearest(times, span, (clientX - left) / width)]);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const next = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: times.length - 1 }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    setSelectedTime(times[Math.max(0, next)]);
  };
  const clearSelection = () => setSelectedTime(undefined);
  const time = times[index];
  const valueText = lines
    .map(({ label = "", values }) => `${label} ${formatValue(unit, values[index])}`.trim())
    .join(", ");
  return (
    <figure className="card chart" aria-label={title}>
      <figcaption>
        <span className="chart-title">{main.label ? `${title}, ${main.label}` : title}</span>
        <strong>{formatValue(unit, main.values[index])}</strong>
        <span className="chart-notes">
          {note?.(index)}
          {others
            .filter(({ values }) => typeof values[index] === "number")
            .map(({ label, color, values }) => (
              <span
                key={label}
                className="chart-key"
                data-color={color}
              >{`${label} ${formatValue(unit, values[index])}`}</span>
            ))}
        </span>
      </figcaption>
      <div
        className="chart-plot"
        role="slider"
        tabIndex={0}
        aria-label={`${title} over time`}
        aria-valuemin={0}
        aria-valuemax={Math.max(0, times.length - 1)}
        aria-valuenow={Math.max(0, index)}
        aria-valuetext={time === undefined ? "no samples yet" : `${formatTime(time, history.seconds)}: ${valueText}`}
        onPointerMove={onPointerMove}
        onPointerLeave={clearSelection}
        onBlur={clearSelection}
        onKeyDown={onKeyDown}
      >
        <span className="chart-top">{unit.format(top)}</span>
        <ChartLines history={history} lines={lines} top={top} />
        {picked >= 0 && <span className="chart-cursor" style={{ left: `${timeToX(time ?? 0, span) * 100}%` }} />}
      </div>
      <div className="chart-axis" aria-hidden>
        <span>{formatAgo(span.to - span.from)}</span>
        <span>{picked < 0 ? "now" : formatTime(time ?? 0, history.seconds)}</span>
      </div>
    </figure>
  );
}

/** A small inline rate chart without axes. */
export function Sparkline({ history, values }: { history: History; values: Values }) {
  return (
    <span className="sparkline">
      <ChartLines
        history={history}
        lines={[{ color: "accent", values }]}
        top={Math.max(RATE.axisMin, maxValue(values))}
      />
    </span>
  );
}

/** A utilization bar for a ratio from 0 to 1. Hidden from screen readers because the values are also shown as text. */
export function Meter({ ratio }: { ratio: number }) {
  return (
    <span className="meter" data-tone={ratio > 0.9 ? "error" : ratio > 0.75 ? "warn" : "info"} aria-hidden>
      <span style={{ width: `${Math.min(1, ratio || 0) * 100}%` }} />
    </span>
  );
}

function ChartLines({ history, lines, top }: { history: History; lines: ChartLine[]; top: number }) {
  const span = timeSpan(history.times, history.seconds);
  return (
    <svg viewBox={`0 0 ${SIZE} ${SIZE}`} preserveAspectRatio="none" aria-hidden="true">
      {lines.toReversed().map(({ color, values }, index) => {
        const { line, area } = buildPaths(history.times, values, span, top);
        return (
          <g key={color} data-color={color}>
            {index === lines.length - 1 && <path className="chart-area" d={area} />}
            <path className="chart-line" d={line} />
          </g>
        );
      })}
    </svg>
  );
}

function formatAgo(seconds: number): string {
  if (seconds > 86400) return `${seconds / 86400} days ago`;
  return seconds >= 3600 ? `${seconds / 3600} h ago` : `${seconds / 60} min ago`;
}

function formatTime(time: number, rangeSeconds: number): string {
  const date = new Date(time * 1000);
  return rangeSeconds < 86400
    ? date.toLocaleTimeString()
    : date.toLocaleString([], { dateStyle: "short", timeStyle: "short" });
}
