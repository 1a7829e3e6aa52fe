/** Deploys a module with the same requests and checks as `coracle run`. */
import { can } from "../api/access";
import { json, patch } from "../api/client";
import { nameSelector } from "../api/hooks";
import { apiPath, DEPLOYMENTS, INGRESSES, type Resource } from "../api/resources";
import type { KubeObject } from "../api/types";
import { type Ingress, keyOf } from "../diagnosis/objects";
import { ingressBackends } from "../diagnosis/routes";
import { buildObjects, getHosts, MANAGED_BY, type Settings } from "./manifest";
import type { Module } from "./module";

/** The first bytes of every module and component. */
const MAGIC = "\0asm";

/** Inspects a module with a dry-run upload. */
export async function inspect(file: File, namespace: string, signal: AbortSignal): Promise<Module> {
  if ((await file.slice(0, MAGIC.length).text()) !== MAGIC)
    throw new Error(`${file.name} is not a WebAssembly module.`);
  const path = modulePath(namespace, "module");
  return (await json<{ module: Module }>(path, { method: "PUT", body: file, query: { dryRun: "All" }, signal })).module;
}

/**
 * Pushes a module, applies its objects, and returns the Deployment's generation. Throws before making any changes if
 * the name or a host conflicts with an unrelated object.
 */
export async function deploy(file: File, settings: Settings): Promise<number> {
  const { name, namespace } = settings;
  await checkHosts(settings);
  for (const { resource } of buildObjects(settings, "")) await checkOwner(resource, settings);
  const { image } = await json<{ image: string }>(modulePath(namespace, name), { method: "PUT", body: file });
  let generation = 0;
  // Dry-run all objects first, so that one invalid object does not cause a partial deployment.
  for (const dryRun of ["All", undefined]) {
    for (const { resource, object } of buildObjects(settings, image)) {
      const { metadata } = await patch<KubeObject>(apiPath(resource, namespace, name), "apply", object, {
        fieldManager: MANAGED_BY[1],
        force: true,
        dryRun,
      });
      if (resource === DEPLOYMENTS) generation = metadata.generation ?? 0;
    }
  }
  return generation;
}

/** Rejects hosts that are already in use, because the older Ingress would take precedence. */
async function checkHosts(settings: Settings): Promise<void> {
  const scope = (await can("list", INGRESSES)) ? undefined : settings.namespace;
  const hosts = getHosts(settings);
  for (const other of await listOrEmpty<Ingress>(apiPath(INGRESSES, scope))) {
    if (keyOf(other) === `${settings.namespace}/${settings.name}`) continue;
    const conflict = ingressBackends(other).find(({ host = "", path }) => path === "/" && hosts.includes(host));
    if (conflict)
      throw new Error(`Host ${conflict.host} is already used by Ingress ${keyOf(other)}. Choose a different host.`);
  }
}

async function checkOwner(resource: Resource, { name, namespace }: Settings): Promise<void> {
  const [existing] = await listOrEmpty<KubeObject>(apiPath(resource, namespace), nameSelector(name));
  if (existing && existing.metadata.labels?.[MANAGED_BY[0]] !== MANAGED_BY[1]) {
    throw new Error(
      `${resource.kind} ${name} already exists and is not managed by the console or coracle run. Choose a different name.`,
    );
  }
}

/** Ignores list errors. The apply that follows fails in the same way and reports them. */
function listOrEmpty<T>(path: string, fieldSelector?: string): Promise<T[]> {
  return json<{ items: T[] }>(path, { query: { fieldSelector } }).then(
    ({ items }) => items,
    () => [],
  );
}

function modulePath(namespace: string, name: string): string {
  return `/ui/api/namespaces/${encodeURIComponent(namespace)}/modules/${encodeURIComponent(name)}`;
}
