/** Runs an ephemeral cluster with `$CORACLE_BIN`, serving the console from `dist/` or `$CORACLE_CONSOLE_DIR`. */
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { Agent, request } from "node:https";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import { parseAllDocuments } from "yaml";

// biome-ignore lint/suspicious/noExplicitAny: tests read objects of every kind
type Json = any;

/** The output of `coracle up -o json`. */
interface Report {
  server: string;
  kubeconfig: string;
  dataDir: string;
  nodeIPs: string[];
  pid: number;
}

/** A running cluster. `admin` has full access; `alice` has no permissions until a test binds a role. */
export class Cluster {
  private readonly agent = new Agent({ rejectUnauthorized: false, keepAlive: true });

  private constructor(
    readonly report: Report,
    readonly tokens: { admin: string; alice: string },
    private readonly child: ChildProcess,
    private readonly directory: string,
  ) {}

  /** Starts a cluster, passing `flags` to `coracle up`. */
  static async start(flags: string[] = []): Promise<Cluster> {
    const directory = mkdtempSync(join(tmpdir(), "coracle-ui-"));
    const tokens = { admin: randomUUID(), alice: randomUUID() };
    writeFileSync(join(directory, "tokens"), `${tokens.admin},admin,1,"system:masters"\n${tokens.alice},alice,2\n`);
    const consoleDir = process.env.CORACLE_CONSOLE_DIR ?? join(import.meta.dirname, "../dist");
    const args = "up --ephemeral --port 0 --node-ip auto --exit-with-stdin -o json --kind-compat=false".split(" ");
    args.push("--token-auth-file", join(directory, "tokens"), "--console-dir", consoleDir, ...flags);
    const child = spawn(binaryPath(), args, { stdio: ["pipe", "pipe", "inherit"] });
    for await (const line of createInterface(child.stdout))
      return new Cluster(JSON.parse(line), tokens, child, directory);
    throw new Error("the cluster exited before it was ready");
  }

  /** The console origin: plain HTTP on the API server's loopback port. */
  get origin(): string {
    return this.report.server.replace("https:", "http:");
  }

  /** Sends an API request as `admin`. Throws on a non-2xx response. */
  api(method: string, path: string, body?: unknown, contentType = "application/json"): Promise<Json> {
    const headers = { Authorization: `Bearer ${this.tokens.admin}`, "Content-Type": contentType };
    return new Promise((resolve, reject) => {
      const sent = request(this.report.server + path, { method, headers, agent: this.agent }, async (response) => {
        const responseBody = await text(response);
        if ((response.statusCode ?? 500) >= 300) reject(new Error(`${method} ${path}: ${responseBody}`));
        else resolve(response.headers["content-type"]?.includes("json") ? JSON.parse(responseBody) : responseBody);
      });
      sent.on("error", reject).end(body === undefined ? undefined : JSON.stringify(body));
    });
  }

  /** Applies a manifest. Objects without a namespace default to `namespace`. */
  async apply(manifest: string, namespace = "default"): Promise<void> {
    for (const document of parseAllDocuments(manifest)) {
      const object = document.toJS();
      const root = `/${object.apiVersion.includes("/") ? "apis" : "api"}/${object.apiVersion}`;
      const { resources } = await this.api("GET", root);
      const resource = resources.find((entry: Json) => entry.kind === object.kind && !entry.name.includes("/"));
      const scope = resource.namespaced ? `/namespaces/${object.metadata.namespace ?? namespace}` : "";
      const path = `${root}${scope}/${resource.name}/${encodeURIComponent(object.metadata.name)}`;
      await this.api("PATCH", `${path}?fieldManager=test&force=true`, object, "application/apply-patch+yaml");
    }
  }

  /** Runs a `coracle` command against this cluster and returns its stdout. */
  async run(...args: string[]): Promise<string> {
    const env = { ...process.env, KUBECONFIG: this.report.kubeconfig, CORACLE_DATA_DIR: this.report.dataDir };
    return (await promisify(execFile)(binaryPath(), args, { env })).stdout;
  }

  async stop(): Promise<void> {
    this.agent.destroy();
    this.child.stdin?.end();
    if (this.child.exitCode === null && this.child.signalCode === null) await once(this.child, "exit");
    rmSync(this.directory, { recursive: true });
  }
}

/** Finds the system Chromium binary. */
export function chromiumPath(): string | undefined {
  const directories = ["/usr/bin", ...(process.env.PATH ?? "").split(delimiter)];
  return directories.map((directory) => join(directory, "chromium")).find(existsSync);
}

function binaryPath(): string {
  return process.env.CORACLE_BIN ?? join(import.meta.dirname, "../../target/debug/coracle");
}
