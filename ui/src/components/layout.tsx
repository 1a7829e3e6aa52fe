/** Pages, cards and status indicators. */
import { type ReactNode, useEffect } from "react";

/** A semantic color. Always pair it with text or an icon. */
export type Tone = "neutral" | "info" | "ok" | "warn" | "error";

interface PageProps {
  title: string;
  /** The breadcrumb shown above the title. */
  parent?: ReactNode;
  /** Shown next to the title. */
  status?: ReactNode;
  actions?: ReactNode;
  /** Fills the viewport height. The content handles its own scrolling. */
  fill?: boolean;
  children: ReactNode;
}

/** Sets the document title. */
export function useTitle(title: string): void {
  useEffect(() => {
    document.title = `${title} · Coracle`;
  }, [title]);
}

/** The common page layout. Also sets the document title. */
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
  /** Removes the body padding, for example for tables. */
  flush?: boolean;
  children: ReactNode;
}

/** A bordered section with an optional header. */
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

/** A short label with a colored background. */
export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ReactNode }) {
  return (
    <span className="badge" data-tone={tone}>
      {children}
    </span>
  );
}

/** Status text with a colored dot. */
export function Status({ tone, children }: { tone: Tone; children: ReactNode }) {
  return (
    <span className="status" data-tone={tone}>
      {children}
    </span>
  );
}

/** A list of name-value pairs. Pairs without a value are omitted. */
export function DescriptionList({ entries }: { entries: [name: string, value: ReactNode][] }) {
  return (
    <dl className="description-list">
      {entries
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

/** A non-virtualized table whose rows are passed as children. Scrolls horizontally on overflow. */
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
