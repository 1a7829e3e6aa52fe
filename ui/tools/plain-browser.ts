/** Runs Chromium without instrumentation. Playwright's request tracking doubles page load time. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Readable, Writable } from "node:stream";
import { chromiumPath } from "../tests/cluster";

const FLAGS = `--headless --disable-gpu --no-first-run --disable-background-networking --disable-component-update
  --disable-sync --disable-extensions --remote-debugging-pipe --window-size=1360,850`.split(/\s+/);

// biome-ignore lint/suspicious/noExplicitAny: each DevTools command has a different result type
type CommandResult = any;

/** A browser controlled through the DevTools protocol on file descriptors 3 and 4. */
export class PlainBrowser {
  private readonly profile = mkdtempSync(join(tmpdir(), "coracle-chromium-"));
  private readonly child: ChildProcess;
  private readonly waiting: ((result: CommandResult) => void)[] = [];

  constructor() {
    const flags = [...FLAGS, `--user-data-dir=${this.profile}`, ...(process.getuid?.() === 0 ? ["--no-sandbox"] : [])];
    this.child = spawn(chromiumPath() ?? "chromium", flags, { stdio: ["ignore", "ignore", "ignore", "pipe", "pipe"] });
    let rest = "";
    (this.child.stdio[4] as Readable).setEncoding("utf8").on("data", (text) => {
      const messages = (rest + text).split("\0");
      rest = messages.pop() ?? "";
      for (const { id, result } of messages.map((message) => JSON.parse(message))) this.waiting[id]?.(result);
    });
  }

  /** Opens a tab with an empty cache that runs `source` before each page load. */
  async newTab(source: string) {
    const context = await this.send("Target.createBrowserContext");
    const target = await this.send("Target.createTarget", { url: "about:blank", ...context });
    const { sessionId } = await this.send("Target.attachToTarget", { ...target, flatten: true });
    await this.send("Page.enable", {}, sessionId);
    await this.send("Page.addScriptToEvaluateOnNewDocument", { source }, sessionId);
    return {
      /** Navigates to `url` and returns the awaited value of `expression`. */
      open: async (url: string, expression: string) => {
        await this.send("Page.navigate", { url }, sessionId);
        return (await this.send("Runtime.evaluate", { expression, awaitPromise: true }, sessionId)).result.value;
      },
      close: () => this.send("Target.disposeBrowserContext", context),
    };
  }

  async close(): Promise<void> {
    await Promise.all([once(this.child, "close"), this.send("Browser.close")]);
    rmSync(this.profile, { recursive: true, maxRetries: 5 });
  }

  private send(method: string, params: object = {}, sessionId?: string): Promise<CommandResult> {
    return new Promise((resolve) => {
      const id = this.waiting.push(resolve) - 1;
      (this.child.stdio[3] as Writable).write(`${JSON.stringify({ id, method, params, sessionId })}\0`);
    });
  }
}
