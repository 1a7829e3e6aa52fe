/** A line-based diff view. */
import "./diff.css";
import { structuredPatch } from "diff";
import { useMemo } from "react";
import { toYaml } from "./yaml";

/** Time limit for computing a diff. On timeout, all lines are shown as changed. */
const DIFF_TIMEOUT_MS = 1000;

/** Shows a YAML diff of two values. An undefined value is treated as an empty document. */
export default function Diff({ before, after }: { before: unknown; after: unknown }) {
  const [old, updated] = [toYaml(before, { sorted: true }), toYaml(after, { sorted: true })];
  const lines = useMemo(() => changedLines(old, updated), [old, updated]);
  if (lines.length === 0) return <p className="muted">No changes.</p>;
  return (
    <section className="diff mono" aria-label="Changes" tabIndex={0}>
      {lines.map((line, index) => {
        const Line = ({ "+": "ins", "-": "del", "@": "hr" } as const)[line.charAt(0)] ?? "div";
        return <Line key={index}>{Line === "hr" ? undefined : `${line.charAt(0)} ${line.slice(1)}`}</Line>;
      })}
    </section>
  );
}

/** Returns lines prefixed with `+`, `-` or a space, with `@` between hunks. */
function changedLines(old: string, updated: string): string[] {
  const hunks = structuredPatch("", "", old, updated, "", "", { context: 4, timeout: DIFF_TIMEOUT_MS })?.hunks;
  if (hunks) return hunks.flatMap(({ lines }) => ["@", ...lines]).slice(1);
  return [...old.split("\n").map((line) => `-${line}`), ...updated.split("\n").map((line) => `+${line}`)];
}
