/** What the palette offers, and how it ranks that by what is typed. */
import type { LucideIcon } from "lucide-react";
import { useEffect } from "react";
import { Store } from "../store";

/** An entry of the palette. */
export interface Command {
  label: string;
  icon: LucideIcon;
  run: () => void;
  /** Shown beside the label, and searched. */
  detail?: string;
  /** Exact words that find it first, as kubectl's short names. */
  aliases?: string[];
}

/** The commands of the view that is open. */
export const viewCommands = new Store<Command[]>([]);

/** Offers `commands` in the palette for as long as the calling component is shown. */
export function useViewCommands(commands: Command[]): void {
  useEffect(() => {
    viewCommands.set(commands);
    return () => viewCommands.set([]);
  }, [commands]);
}

/** The best `count` commands that have every word of `query`: whole matches, then beginnings, then the rest. */
export function rank(commands: Command[], query: string, count: number): Command[] {
  const typed = query.trim().toLowerCase();
  const words = typed.split(/\s+/);
  const whole: Command[] = [];
  const beginning: Command[] = [];
  const rest: Command[] = [];
  for (const command of commands) {
    const label = command.label.toLowerCase();
    const text = `${label} ${command.detail?.toLowerCase() ?? ""}`;
    if (label === typed || command.aliases?.includes(typed)) whole.push(command);
    else if (label.startsWith(typed)) beginning.push(command);
    else if (words.every((word) => text.includes(word))) rest.push(command);
  }
  return [...whole, ...beginning, ...rest].slice(0, count);
}
