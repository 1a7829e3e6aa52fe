/** Dark or light: the system's choice, unless the user has made one. */
import { Monitor, Moon, Sun } from "lucide-react";
import type { MenuEntry } from "../components";
import { persisted } from "../store";

const theme = persisted("localStorage", "coracle.theme");
const apply = () => document.documentElement.setAttribute("data-theme", theme.get());
theme.subscribe(apply);
apply();

/** The choices, for a menu or the palette. */
export const THEME_COMMANDS: MenuEntry[] = [
  { label: "Light theme", icon: Sun, run: () => theme.set("light") },
  { label: "Dark theme", icon: Moon, run: () => theme.set("dark") },
  { label: "System theme", icon: Monitor, run: () => theme.set("") },
];
