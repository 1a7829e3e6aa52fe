/** Pages, cards and the small things that show state. */
import { type ReactNode, useEffect } from "react";

/** What a colour means. It is never the only sign of it. */
export type Tone = "neutral" | "info" | "ok" | "warn" | "bad";

interface PageProps {
  title: string;
  /** Above the title, as a way back. */
  parent?: ReactNode;
  /** Beside the title. */
  status?: ReactNode;
  actions?: ReactNode;
  /** The page is as high as the window, and its content scrolls by itself. */
  fill?: boolean;
  children: ReactNode;
}

/** Names the browser's tab. */
export function useTitle(title: string): void {
  useEffect(() => {
    document.title = `${title} · Coracle`;
  }, [title]);
}

/** The frame of every view; it also names the browser's tab. */
export function Page({ title, parent, status, actions, fill, children }: PageProps) {
  useTitle(title);
  return (
    <div className={fill ? "page fill" : "page"}>
      <header className="page-header">
        <div className="page-title">
          {parent && <div className="page-parent">{parent}</div>}
          <div className="row">
            <h1>{title}</h1>
            {status}
          </div>
        </div>
        {actions && <div className="row">{actions}</div>}
      </header>
      {children}
    </div>
  );
}

interface CardProps {
  title?: string;
  actions?: ReactNode;
  /** The content reaches the edges, as a table does. */
  flush?: boolean;
  children: ReactNode;
}

/** A section on a surface of its own. */
export function Card({ title, actions, flush, children }: CardProps) {
  return (
    <section className="card" aria-label={title}>
      {title && (
        <div className="card-header">
          <h2>{title}</h2>
          {actions}
        </div>
      )}
      <div className={flush ? "card-body flush" : "card-body"}>{children}</div>
    </section>
  );
}

/** A word on a tinted ground. */
export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ReactNode }) {
  return (
    <span className="badge" data-tone={tone}>
      {children}
    </span>
  );
}

/** A state in words, behind a dot of its colour. */
export function Status({ tone, children }: { tone: Tone; children: ReactNode }) {
  return (
    <span className="status" data-tone={tone}>
      {children}
    </span>
  );
}

/** Names with their values. Pairs without a value are left out. */
export function Facts({ facts }: { facts: [name: string, value: ReactNode][] }) {
  return (
    <dl className="facts">
      {facts
        .filter(([, value]) => value || value === 0)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** A short table with all its rows, which are the children. It scrolls sideways where it does not fit. */
export function SimpleTable({ label, head, children }: { label: string; head: string[]; children: ReactNode }) {
  return (
    <div className="simple-table" tabIndex={0}>
      <table aria-label={label}>
        <thead>
          <tr>
            {head.map((name) => (
              <th key={name}>{name}</th>
            ))}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </div>
  );
}
