/** What would change, line by line. */
import "./diff.css";
import { structuredPatch } from "diff";
import { useMemo } from "react";
import { toYaml } from "./yaml";

/** Comparing may hold the page for so long; then all lines count as changed. */
const COMPARE_MS_MAX = 1000;

/** The difference of two values as YAML. An undefined one does not exist. */
export default function Diff({ before, after }: { before: unknown; after: unknown }) {
  const [old, now] = [toYaml(before, { sorted: true }), toYaml(after, { sorted: true })];
  const lines = useMemo(() => changedLines(old, now), [old, now]);
  if (lines.length === 0) return <p className="muted">Nothing would change.</p>;
  return (
    <section className="diff mono" aria-label="Changes" tabIndex={0}>
      {lines.map((line, index) => {
        const Line = ({ "+": "ins", "-": "del", "@": "hr" } as const)[line.charAt(0)] ?? "div";
        return <Line key={index}>{Line === "hr" ? undefined : `${line.charAt(0)} ${line.slice(1)}`}</Line>;
      })}
    </section>
  );
}

/** Lines behind `+`, `-` or a space, and `@` between hunks. */
function changedLines(old: string, now: string): string[] {
  const hunks = structuredPatch("", "", old, now, "", "", { context: 4, timeout: COMPARE_MS_MAX })?.hunks;
  if (hunks) return hunks.flatMap(({ lines }) => ["@", ...lines]).slice(1);
  return [...old.split("\n").map((line) => `-${line}`), ...now.split("\n").map((line) => `+${line}`)];
}
