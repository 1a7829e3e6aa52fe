/** Time series charts. Hover or use the arrow keys to inspect a sample. */
import "./charts.css";
import { type KeyboardEvent, type PointerEvent, useState } from "react";
import { nearest, pathsOf, peakOf, SIZE, shareOf, spanOf } from "./geometry";
import type { History, Values } from "./history";
import { axisEnd, RATE, show, type Unit } from "./units";

/** One line of a chart. */
export interface Curve {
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
  curves: [Curve, ...Curve[]];
  /** Returns the note shown next to the headline for a sample index. */
  note?: (index: number) => string | undefined;
}

/** A card that shows the latest value and a line chart. */
export function Chart({ title, unit, history, curves, note }: ChartProps) {
  const { times } = history;
  const [moment, setMoment] = useState<number>();
  const picked = moment === undefined ? -1 : times.indexOf(moment);
  const index = picked < 0 ? times.length - 1 : picked;
  const span = spanOf(times, history.seconds);
  const top = axisEnd(unit, Math.max(...curves.map(({ values }) => peakOf(values))));
  const [main, ...others] = curves;
  const point = ({ clientX, currentTarget }: PointerEvent) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    setMoment(times[nearest(times, span, (clientX - left) / width)]);
  };
  const step = (event: KeyboardEvent) => {
    const next = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: times.length - 1 }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    setMoment(times[Math.max(0, next)]);
  };
  const leave = () => setMoment(undefined);
  const time = times[index];
  const reading = curves.map(({ label = "", values }) => `${label} ${show(unit, values[index])}`.trim()).join(", ");
  return (
    <figure className="card chart" aria-label={title}>
      <figcaption>
        <span className="chart-title">{main.label ? `${title}, ${main.label}` : title}</span>
        <strong>{show(unit, main.values[index])}</strong>
        <span className="chart-notes">
          {note?.(index)}
          {others
            .filter(({ values }) => typeof values[index] === "number")
            .map(({ label, color, values }) => (
              <span
                key={label}
                className="chart-key"
                data-color={color}
              >{`${label} ${show(unit, values[index])}`}</span>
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
        aria-valuetext={time === undefined ? "no samples yet" : `${clock(time, history.seconds)}: ${reading}`}
        onPointerMove={point}
        onPointerLeave={leave}
        onBlur={leave}
        onKeyDown={step}
      >
        <span className="chart-top">{unit.format(top)}</span>
        <Curves history={history} curves={curves} top={top} />
        {picked >= 0 && <span className="chart-cursor" style={{ left: `${shareOf(time ?? 0, span) * 100}%` }} />}
      </div>
      <div className="chart-axis" aria-hidden>
        <span>{ago(span.to - span.from)}</span>
        <span>{picked < 0 ? "now" : clock(time ?? 0, history.seconds)}</span>
      </div>
    </figure>
  );
}

/** A small inline rate chart without axes. */
export function Sparkline({ history, values }: { history: History; values: Values }) {
  return (
    <span className="sparkline">
      <Curves history={history} curves={[{ color: "accent", values }]} top={Math.max(RATE.axisMin, peakOf(values))} />
    </span>
  );
}

/** A utilization bar for a ratio from 0 to 1. Hidden from screen readers because the values are also shown as text. */
export function Meter({ share }: { share: number }) {
  return (
    <span className="meter" data-tone={share > 0.9 ? "error" : share > 0.75 ? "warn" : "info"} aria-hidden>
      <span style={{ width: `${Math.min(1, share || 0) * 100}%` }} />
    </span>
  );
}

function Curves({ history, curves, top }: { history: History; curves: Curve[]; top: number }) {
  const span = spanOf(history.times, history.seconds);
  return (
    <svg viewBox={`0 0 ${SIZE} ${SIZE}`} preserveAspectRatio="none" aria-hidden="true">
      {curves.toReversed().map(({ color, values }, index) => {
        const { line, area } = pathsOf(history.times, values, span, top);
        return (
          <g key={color} data-color={color}>
            {index === curves.length - 1 && <path className="chart-area" d={area} />}
            <path className="chart-line" d={line} />
          </g>
        );
      })}
    </svg>
  );
}

function ago(seconds: number): string {
  if (seconds > 86400) return `${seconds / 86400} days ago`;
  return seconds >= 3600 ? `${seconds / 3600} h ago` : `${seconds / 60} min ago`;
}

function clock(time: number, rangeSeconds: number): string {
  const date = new Date(time * 1000);
  return rangeSeconds < 86400
    ? date.toLocaleTimeString()
    : date.toLocaleString([], { dateStyle: "short", timeStyle: "short" });
}
