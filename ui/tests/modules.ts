/** Helpers for dropping a module on the console and sending requests through the gateway. */
import { readFileSync } from "node:fs";
import { get, type IncomingMessage } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type { Locator, Page } from "@playwright/test";

/** The sample that responds with its pod name. */
export const HELLO = join(import.meta.dirname, "../../wasm-samples/prebuilt/hello.wasm");

/** Drags and drops a file onto the page. Returns the deploy dialog. */
export async function drop(page: Page, name: string, bytes: Buffer = readFileSync(HELLO)): Promise<Locator> {
  const dataTransfer = await page.evaluateHandle(
    ({ name, base64 }) => {
      const transfer = new DataTransfer();
      transfer.items.add(new File([Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0))], name));
      return transfer;
    },
    { name, base64: bytes.toString("base64") },
  );
  const target = page.getByRole("heading", { level: 1 });
  await target.dispatchEvent("dragenter", { dataTransfer });
  await page.getByText("Drop a .wasm file to deploy it").waitFor();
  await target.dispatchEvent("drop", { dataTransfer });
  return page.getByRole("dialog", { name: `Deploy ${name}` });
}

/** Requests a `*.localhost` URL as a browser would, and returns the response body. */
export async function visit(url: string): Promise<string> {
  const { host, port, pathname: path } = new URL(url);
  const options = { host: "127.0.0.1", port, path, headers: { host }, agent: false };
  return text(await new Promise<IncomingMessage>((resolve, reject) => get(options, resolve).on("error", reject)));
}
