/** Module and instance types (docs/reference/console-api.md). */

/** A module or a component. */
export interface Module {
  digest: string;
  bytes: number;
  kind: "module" | "component";
  wasi: string;
  imports: string[];
  exports: string[];
  languages: string[];
  tools: string[];
  /** Whether it exports an HTTP handler, which the runtime instantiates on demand. */
  httpHandler: boolean;
  /** Whether it can serve requests through an HTTP handler, sockets or a subprocess. */
  canServe: boolean;
  capabilities: Capability[];
  /** Why the runtime cannot run it. */
  problem?: string;
}

/** Runtime statistics for a running container. */
export interface RunningContainer {
  name: string;
  module: Module;
  instances: number;
  coldStarts: number;
  warmStarts: number;
  memoryBytes: number;
  memoryPeakBytes: number;
  compilation?: { cached: boolean; seconds: number };
}

/** A host feature that a module can access only through imports. */
export interface Capability {
  id: string;
  title: string;
  /** What the imports allow. */
  allows: string;
  /** The module's matching imports. Empty if the module lacks this capability. */
  imports: string[];
}

/** Returns a one-line summary of the module type. */
export function describeModule(module: Module): string {
  const kind = module.kind === "component" ? "Component" : "Core module";
  const wasi = module.wasi === "none" ? "no WASI" : `WASI ${module.wasi}`;
  return [module.httpHandler ? "HTTP component" : kind, wasi, ...module.languages].join(" · ");
}

/** Sums statistics for containers with the same name and module. Peak memory and compile time use the maximum. */
export function mergeContainers(containers: readonly RunningContainer[]): RunningContainer[] {
  const merged = new Map<string, RunningContainer>();
  for (const next of containers) {
    const key = `${next.name} ${next.module.digest}`;
    const sum = merged.get(key);
    if (!sum) {
      merged.set(key, { ...next });
      continue;
    }
    for (const count of ["instances", "coldStarts", "warmStarts", "memoryBytes"] as const) sum[count] += next[count];
    sum.memoryPeakBytes = Math.max(sum.memoryPeakBytes, next.memoryPeakBytes);
    if ((next.compilation?.seconds ?? 0) > (sum.compilation?.seconds ?? 0)) sum.compilation = next.compilation;
  }
  return [...merged.values()];
}
