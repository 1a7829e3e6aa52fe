/** The color theme. Follows the system preference unless the user overrides it. */
import { Monitor, Moon, Sun } from "lucide-react";
import { persistedStore, useStore } from "../store";
import type { Command } from "./commands";

const theme = persistedStore("localStorage", "coracle.theme");
const apply = () => document.documentElement.setAttribute("data-theme", theme.get());
theme.subscribe(apply);
apply();

const SYSTEM: Command = { label: "System theme", icon: Monitor, run: () => theme.set("") };
const DARK: Command = { label: "Dark theme", icon: Moon, run: () => theme.set("dark") };
const LIGHT: Command = { label: "Light theme", icon: Sun, run: () => theme.set("light") };

/** Theme commands for the palette. */
export const THEME_COMMANDS = [LIGHT, DARK, SYSTEM];

/** Returns a command that toggles the theme. Switching back to the system's theme clears the override. */
export function useThemeSwitch(): Command {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const visible = useStore(theme) || system;
  const other = visible === "dark" ? LIGHT : DARK;
  return visible === system ? other : { ...other, run: SYSTEM.run };
}
