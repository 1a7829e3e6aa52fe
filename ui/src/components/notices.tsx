/** What a view says in place of, or beside, its content: nothing here, not yet, not allowed, failed. */
import { CircleAlert, CircleCheck, Info, Lock, type LucideIcon, TriangleAlert } from "lucide-react";
import type { ReactNode } from "react";
import type { ApiError } from "../api/client";
import type { Tone } from "./layout";

const ICONS = { neutral: Lock, info: Info, ok: CircleCheck, warn: TriangleAlert, bad: CircleAlert };

/** A message in a box. Screen readers announce a bad one at once. */
export function Notice({ tone, title, children }: { tone: Tone; title?: string; children?: ReactNode }) {
  const Icon = ICONS[tone];
  return (
    <div className="notice" data-tone={tone} role={tone === "bad" ? "alert" : "status"}>
      <Icon />
      <div>
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
    </div>
  );
}

/** A failed request, if there is one. `action` completes "You may not …", as "list pods in all namespaces". */
export function ErrorNotice({ error, action = "do this" }: { error: ApiError | undefined; action?: string }) {
  if (!error) return null;
  // Admission refuses with 403 as well; only the authorizer's message names a user.
  const isDenied = error.code === 403 && /User ".*" cannot/.test(error.message);
  return (
    <Notice tone={isDenied ? "neutral" : "bad"} title={isDenied ? `You may not ${action}.` : undefined}>
      {error.message}
    </Notice>
  );
}

/** Stands where content would be. */
export function Empty({ icon: Icon, title, children }: { icon?: LucideIcon; title: string; children?: ReactNode }) {
  return (
    <div className="empty">
      {Icon && <Icon />}
      <strong>{title}</strong>
      {children && <div className="muted">{children}</div>}
    </div>
  );
}

/** Shows only after a moment, so that quick answers cause no flicker. */
export function Loading() {
  return <div className="loading" role="status" aria-label="Loading" />;
}
