/** Deploys a module through the applications API, like `coracle run`. */
import { json } from "../api/client";
import type { Module } from "./module";
import { type Settings, toParameters } from "./settings";

/** The first bytes of every module and component. */
const MAGIC = "\0asm";

/** Describes a module without storing it. */
export async function inspect(file: File, namespace: string, signal: AbortSignal): Promise<Module> {
  if ((await file.slice(0, MAGIC.length).text()) !== MAGIC)
    throw new Error(`${file.name} is not a WebAssembly module.`);
  return json<Module>(`${namespacePath(namespace)}/modules/module/inspect`, { method: "POST", body: file, signal });
}

/** Deploys a module and returns the Deployment's generation. Nothing changes if the server rejects the request. */
export async function deploy(file: File, settings: Settings): Promise<number> {
  const path = `${namespacePath(settings.namespace)}/apps/${encodeURIComponent(settings.name)}`;
  const options = { method: "PUT", body: file, query: toParameters(settings) };
  return (await json<{ generation: number }>(path, options)).generation;
}

function namespacePath(namespace: string): string {
  return `/coracle/v1/namespaces/${encodeURIComponent(namespace)}`;
}
