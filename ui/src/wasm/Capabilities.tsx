/** Shows a module's capabilities, based on its imports. */
import "./wasm.css";
import {
  AlignLeft,
  Clock,
  Database,
  Dices,
  FolderOpen,
  Globe,
  type LucideIcon,
  Network,
  Plug,
  SquareTerminal,
  Variable,
} from "lucide-react";
import { Notice } from "../components";
import type { Module } from "./module";

const ICONS: Record<string, LucideIcon> = {
  files: FolderOpen,
  sockets: Network,
  accept: Plug,
  http: Globe,
  environment: Variable,
  values: Database,
  databases: Database,
  processes: SquareTerminal,
  clocks: Clock,
  random: Dices,
  basics: AlignLeft,
};

/** Each capability expands to show the imports that grant it. */
export function Capabilities({ module }: { module: Module }) {
  const { capabilities, problem } = module;
  const absent = capabilities.filter(({ imports }) => imports.length === 0);
  return (
    <div className="capabilities">
      {problem && (
        <Notice tone="warn" title="This module cannot start.">
          {problem}
        </Notice>
      )}
      <ul aria-label="Capabilities">
        {capabilities.map(({ id, title, allows, imports }) => {
          const Icon = ICONS[id] ?? Plug;
          return (
            imports.length > 0 && (
              <li key={id}>
                <details>
                  <summary>
                    <Icon />
                    <strong>{title}</strong>
                    <span className="muted">{allows}</span>
                    <span className="capability-count">
                      {imports.length === 1 ? "1 import" : `${imports.length} imports`}
                    </span>
                  </summary>
                  <pre>{imports.join("\n")}</pre>
                </details>
              </li>
            )
          );
        })}
      </ul>
      {absent.length > 0 && (
        <p className="muted">
          <strong>No access to:</strong>{" "}
          {absent.map(({ title }) => title.replace(/^./, (first) => first.toLowerCase())).join(", ")}.
        </p>
      )}
    </div>
  );
}
