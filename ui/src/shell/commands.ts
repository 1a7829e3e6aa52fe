/** Command palette entries and search ranking. */
import type { LucideIcon } from "lucide-react";
import { useEffect } from "react";
import { Store } from "../store";

/** A command palette entry. */
export interface Command {
  label: string;
  icon: LucideIcon;
  run: () => void;
  /** Searchable text shown next to the label. */
  detail?: string;
  /** Alternative names that count as exact matches, such as kubectl short names. */
  aliases?: string[];
}

/** Commands registered by the current view. */
export const viewCommands = new Store<Command[]>([]);

/** Registers `commands` in the palette while the calling component is mounted. */
export function useViewCommands(commands: Command[]): void {
  useEffect(() => {
    viewCommands.set(commands);
    return () => viewCommands.set([]);
  }, [commands]);
}

/**
 * Returns up to `count` commands that contain every word of `query`: exact matches, then prefix matches, then the rest.
 */
export function rank(commands: Command[], query: string, count: number): Command[] {
  const typed = query.trim().toLowerCase();
  const words = typed.split(/\s+/);
  const exact: Command[] = [];
  const prefix: Command[] = [];
  const rest: Command[] = [];
  for (const command of commands) {
    const label = command.label.toLowerCase();
    const text = `${label} ${command.detail?.toLowerCase() ?? ""}`;
    if (label === typed || command.aliases?.includes(typed)) exact.push(command);
    else if (label.startsWith(typed)) prefix.push(command);
    else if (words.every((word) => text.includes(word))) rest.push(command);
  }
  return [...exact, ...prefix, ...rest].slice(0, count);
}
