/** What the server says of a module and its instances (docs/console.md), and what its imports let it touch. */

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

/** A container that runs. */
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

/** Something beyond its own memory that a module can reach only by an import. */
export interface Capability {
  id: (typeof CAPABILITIES)[number]["id"];
  title: string;
  /** What the imports allow. */
  allows: string;
  /** Those of the module that belong here; none means that it cannot. */
  imports: string[];
}

const P1 = "wasi_(snapshot_preview1|unstable)\\.";

/** An import belongs to the first whose pattern it begins with. */
const CAPABILITIES = [
  {
    id: "files",
    title: "Files",
    allows: "Read and write its image and its volumes",
    pattern: `wasi:filesystem/|coracle[:_]permissions|${P1}(path_|fd_(prestat|readdir))`,
  },
  {
    id: "sockets",
    title: "Network",
    allows: "Listen, connect and look up names, as NetworkPolicies allow",
    pattern: "wasi:sockets/|coracle_sockets\\.",
  },
  {
    id: "accept",
    title: "Incoming connections",
    allows: "Accept connections at the ports that its container declares",
    pattern: `${P1}sock_`,
  },
  {
    id: "http",
    title: "Outgoing HTTP",
    allows: "Send requests, as NetworkPolicies allow",
    pattern: "wasi:http/outgoing-handler",
  },
  {
    id: "environment",
    title: "Environment",
    allows: "Read its variables and arguments, with any Secrets in them",
    pattern: `wasi:cli/environment|wasi:config/|${P1}(environ|args)_`,
  },
  {
    id: "values",
    title: "Key-value store",
    allows: "Keep values in the pod's memory or on a volume",
    pattern: "wasi:keyvalue/",
  },
  {
    id: "processes",
    title: "Other programs",
    allows: "Start programs of its image, which have imports of their own",
    pattern: "coracle[:_]process",
  },
  {
    id: "clocks",
    title: "Clocks",
    allows: "Read the time, and wait",
    pattern: `wasi:clocks/|${P1}(clock_|poll_oneoff)`,
  },
  { id: "random", title: "Random numbers", allows: "Draw random bytes", pattern: `wasi:random/|${P1}random_` },
  {
    id: "basics",
    title: "Streams",
    allows: "Read its input, write its log, and exit",
    pattern: `wasi:(cli|io)/|wasi:http/types|coracle:lifecycle/|${P1}`,
  },
] as const;

/** Every capability, and the imports that belong to none, which the runtime therefore does not offer. */
export function capabilitiesOf(imports: readonly string[]): { capabilities: Capability[]; unknown: string[] } {
  let rest = [...imports];
  const capabilities = CAPABILITIES.map(({ pattern, ...capability }) => {
    const matcher = new RegExp(`^(${pattern})`);
    const own = rest.filter((name) => matcher.test(name));
    rest = rest.filter((name) => !matcher.test(name));
    return { ...capability, imports: own };
  });
  // Accepting is a part of the network, and is named only where a module has that part alone.
  const isListed = ({ id, imports }: Capability) =>
    id === "accept"
      ? imports.length > 0
      : id !== "sockets" ||
        imports.length > 0 ||
        !capabilities.some((it) => it.id === "accept" && it.imports.length > 0);
  return { capabilities: capabilities.filter(isListed), unknown: rest };
}

/** Whether the runtime serves HTTP for it, with instances that come and go. */
export function isHttpHandler(module: Module): boolean {
  return module.exports.some((name) => name.startsWith("wasi:http/incoming-handler"));
}

/** Whether anything can reach it: by the runtime's HTTP server, or by sockets of its own or of a program that it starts. */
export function canServe(module: Module): boolean {
  const ways = ["sockets", "accept", "processes"];
  const { capabilities } = capabilitiesOf(module.imports);
  return isHttpHandler(module) || capabilities.some(({ id, imports }) => ways.includes(id) && imports.length > 0);
}

/** What kind of module it is, in a line. */
export function describeModule(module: Module): string {
  const kind = module.kind === "component" ? "Component" : "Core module";
  const wasi = module.wasi === "none" ? "no WASI" : `WASI ${module.wasi}`;
  return [isHttpHandler(module) ? "HTTP component" : kind, wasi, ...module.languages].join(" · ");
}

/** The containers of several pods, with those of one name and module added up. Peaks and compilations are the largest. */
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
