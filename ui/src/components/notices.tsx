/** Notices and empty, loading and error states. */
import { CircleAlert, CircleCheck, Info, Lock, type LucideIcon, TriangleAlert } from "lucide-react";
import type { ReactNode } from "react";
import type { ApiError } from "../api/client";
import type { Tone } from "./layout";

const ICONS = { neutral: Lock, info: Info, ok: CircleCheck, warn: TriangleAlert, error: CircleAlert };

/** An inline message. Screen readers announce errors immediately. */
export function Notice({ tone, title, children }: { tone: Tone; title?: string; children?: ReactNode }) {
  const Icon = ICONS[tone];
  return (
    <div className="notice" data-tone={tone} role={tone === "error" ? "alert" : "status"}>
      <Icon />
      <div>
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
    </div>
  );
}

/** Shows a request error, if any. `action` completes "You do not have permission to …", for example "list pods". */
export function ErrorNotice({
  error,
  action = "perform this action",
}: {
  error: ApiError | undefined;
  action?: string;
}) {
  if (!error) return null;
  // Admission also returns 403, but only authorization errors mention the user.
  const isDenied = error.code === 403 && /User ".*" cannot/.test(error.message);
  return (
    <Notice
      tone={isDenied ? "neutral" : "error"}
      title={isDenied ? `You do not have permission to ${action}.` : undefined}
    >
      {error.message}
    </Notice>
  );
}

/** A placeholder for a view with no content. */
export function EmptyState({
  icon: Icon,
  title,
  children,
}: {
  icon?: LucideIcon;
  title: string;
  children?: ReactNode;
}) {
  return (
    <div className="empty">
      {Icon && <Icon />}
      <strong>{title}</strong>
      {children && <div className="muted">{children}</div>}
    </div>
  );
}

/** A spinner. Appears after a short delay to avoid flicker on fast responses. */
export function Loading() {
  return <div className="loading" role="status" aria-label="Loading" />;
}
