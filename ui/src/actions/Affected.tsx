/** The list of objects affected by an action. */

/** Renders a list of names, each with a note. */
export function Affected({ label, entries }: { label: string; entries: [thing: string, remark: string][] }) {
  return (
    <ul className="affected" aria-label={label} tabIndex={0}>
      {entries.map(([thing, remark]) => (
        <li key={thing}>
          <strong>{thing}</strong> <span className="muted">{remark}</span>
        </li>
      ))}
    </ul>
  );
}
