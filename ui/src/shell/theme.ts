/** Dark or light: the system's choice, unless the user has made one. */
import { Monitor, Moon, Sun } from "lucide-react";
import { persisted, useStore } from "../store";
import type { Command } from "./commands";

const theme = persisted("localStorage", "coracle.theme");
const apply = () => document.documentElement.setAttribute("data-theme", theme.get());
theme.subscribe(apply);
apply();

const SYSTEM: Command = { label: "System theme", icon: Monitor, run: () => theme.set("") };
const DARK: Command = { label: "Dark theme", icon: Moon, run: () => theme.set("dark") };
const LIGHT: Command = { label: "Light theme", icon: Sun, run: () => theme.set("light") };

/** The choices, for the palette. */
export const THEME_COMMANDS = [LIGHT, DARK, SYSTEM];

/** The change to the other theme. Back at the system's, the console follows the system again. */
export function useThemeSwitch(): Command {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const shown = useStore(theme) || system;
  const other = shown === "dark" ? LIGHT : DARK;
  return shown === system ? other : { ...other, run: SYSTEM.run };
}
