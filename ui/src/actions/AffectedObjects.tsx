/** The list of objects affected by an action. */

/** Renders a list of names, each with a note. */
export function AffectedObjects({ label, entries }: { label: string; entries: [name: string, note: string][] }) {
  return (
    <ul className="affected" aria-label={label} tabIndex={0}>
      {entries.map(([name, note]) => (
        <li key={name}>
          <strong>{name}</strong> <span className="muted">{note}</span>
        </li>
      ))}
    </ul>
  );
}
