/** Module and instance types (docs/reference/console-api.md), and the mapping from imports to capabilities. */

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
  id: (typeof CAPABILITIES)[number]["id"];
  title: string;
  /** What the imports allow. */
  allows: string;
  /** The module's matching imports. Empty if the module lacks this capability. */
  imports: string[];
}

const P1 = "wasi_(snapshot_preview1|unstable)\\.";

/** Each import belongs to the first capability whose pattern matches its prefix. */
const CAPABILITIES = [
  {
    id: "files",
    title: "Files",
    allows: "Read and write files in the image and volumes",
    pattern: `wasi:filesystem/|coracle[:_]permissions|${P1}(path_|fd_(prestat|readdir))`,
  },
  {
    id: "sockets",
    title: "Network",
    allows: "Listen, connect and resolve DNS names, subject to NetworkPolicies",
    pattern: "wasi:sockets/|coracle_sockets\\.",
  },
  {
    id: "accept",
    title: "Incoming connections",
    allows: "Accept connections on declared container ports",
    pattern: `${P1}sock_`,
  },
  {
    id: "http",
    title: "Outgoing HTTP",
    allows: "Send requests, subject to NetworkPolicies",
    pattern: "wasi:http/outgoing-handler",
  },
  {
    id: "environment",
    title: "Environment",
    allows: "Read environment variables and arguments, including Secret values",
    pattern: `wasi:cli/environment|wasi:config/|(fermyon:spin/|spin:)variables|${P1}(environ|args)_`,
  },
  {
    id: "values",
    title: "Data stores",
    allows: "Use key-value stores, blob storage, SQLite, PostgreSQL and Redis",
    pattern: "wasi:(keyvalue|blobstore)/|(fermyon:spin/|spin:)(key-value|sqlite|postgres|redis|rdbms-types)",
  },
  {
    id: "processes",
    title: "Subprocesses",
    allows: "Run other modules in the image, each with its own capabilities",
    pattern: "coracle[:_]process",
  },
  {
    id: "clocks",
    title: "Clocks",
    allows: "Read the time and sleep",
    pattern: `wasi:clocks/|${P1}(clock_|poll_oneoff)`,
  },
  { id: "random", title: "Random numbers", allows: "Generate random bytes", pattern: `wasi:random/|${P1}random_` },
  {
    id: "basics",
    title: "Standard I/O",
    allows: "Read stdin, write logs and exit",
    pattern: `wasi:(cli|io|logging|otel)/|wasi:http/types|coracle:lifecycle/|${P1}`,
  },
] as const;

/** Interfaces that a component can import, but not call. */
const STUBS = /^(fermyon:spin\/|spin:)/;

/** Groups imports by capability. `unknown` lists the imports that the runtime does not provide. */
export function getCapabilities(imports: readonly string[]): { capabilities: Capability[]; unknown: string[] } {
  let rest = [...imports];
  const capabilities = CAPABILITIES.map(({ pattern, ...capability }) => {
    const matcher = new RegExp(`^(${pattern})`);
    const own = rest.filter((name) => matcher.test(name));
    rest = rest.filter((name) => !matcher.test(name));
    return { ...capability, imports: own };
  });
  // Accepting connections is partial network access. List it only if present, and then do not report the network as
  // inaccessible.
  const isListed = ({ id, imports }: Capability) =>
    id === "accept"
      ? imports.length > 0
      : id !== "sockets" ||
        imports.length > 0 ||
        !capabilities.some((it) => it.id === "accept" && it.imports.length > 0);
  return { capabilities: capabilities.filter(isListed), unknown: rest.filter((name) => !STUBS.test(name)) };
}

/** Whether the module exports an HTTP handler, which the runtime instantiates on demand. */
export function isHttpHandler(module: Module): boolean {
  return module.exports.some((name) => name.startsWith("wasi:http/incoming-handler"));
}

/** Whether the module can serve requests through an HTTP handler, sockets or a subprocess. */
export function canServe(module: Module): boolean {
  const servingCapabilities = ["sockets", "accept", "processes"];
  const { capabilities } = getCapabilities(module.imports);
  return (
    isHttpHandler(module) ||
    capabilities.some(({ id, imports }) => servingCapabilities.includes(id) && imports.length > 0)
  );
}

/** Returns a one-line summary of the module type. */
export function describeModule(module: Module): string {
  const kind = module.kind === "component" ? "Component" : "Core module";
  const wasi = module.wasi === "none" ? "no WASI" : `WASI ${module.wasi}`;
  return [isHttpHandler(module) ? "HTTP component" : kind, wasi, ...module.languages].join(" · ");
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
