/** Plans changes with a server-side dry run, then applies them as reviewed. */
import { ApiError, create, json, patch, toApiError } from "../api/client";
import { findByKind, refreshDiscovery } from "../api/discovery";
import { apiPath, type Resource } from "../api/resources";
import type { KubeObject } from "../api/types";
import { editableFields, type JsonObject, mergePatch, parseObjects } from "./yaml";

/** A planned change to one object. */
export interface Change {
  title: string;
  /** Undefined if the object does not exist yet. */
  before?: JsonObject;
  after: JsonObject;
  /** The reason the dry run was skipped. */
  caveat?: string;
  apply: () => Promise<{ resource: Resource; object: KubeObject }>;
}

const STRICT = { fieldValidation: "Strict" };
const DRY_RUN = { ...STRICT, dryRun: "All" };
/** Maximum number of attempts when a write conflicts with concurrent status updates. */
const MAX_ATTEMPTS = 5;

/** Plans a patch that applies the difference between `base` and `edited` to the live object. */
export async function planEdit(resource: Resource, path: string, base: string, edited: string): Promise<Change[]> {
  const [original = {}] = parseObjects(base);
  const [object, ...others] = parseObjects(edited);
  if (!object || others.length > 0) throw new Error("The manifest must contain exactly one object.");
  const changes = mergePatch(editableFields(original), editableFields(object));
  const before = editableFields(await json<JsonObject>(path));
  const after = editableFields(await patch<JsonObject>(path, "merge", changes, DRY_RUN));
  const apply = async () => {
    for (let attempt = 1; ; attempt += 1) {
      const live = await json<JsonObject & KubeObject>(path);
      if (Object.keys(mergePatch(before, editableFields(live))).length > 0) {
        throw new ApiError(
          409,
          "The object has been modified since this review. Go back and review your changes again.",
        );
      }
      const metadata = { ...(changes.metadata as JsonObject), resourceVersion: live.metadata.resourceVersion };
      try {
        return { resource, object: await patch<KubeObject>(path, "merge", { ...changes, metadata }, STRICT) };
      } catch (error) {
        if (toApiError(error).code !== 409 || attempt === MAX_ATTEMPTS) throw error;
      }
    }
  };
  return [{ title: `${resource.kind} ${(original as JsonObject & KubeObject).metadata.name}`, before, after, apply }];
}

/** Plans a server-side apply of a manifest. Objects without a namespace default to `namespace`. */
export async function planApply(text: string, namespace: string): Promise<Change[]> {
  const objects = parseObjects(text).flatMap((object) =>
    object.kind === "List" ? (object.items as JsonObject[]) : [object],
  );
  if (objects.length === 0) throw new Error("The manifest contains no objects.");
  const resources = await refreshDiscovery();
  const newNamespaces = new Set<string>();
  const changes: Change[] = [];
  for (const object of objects) {
    const { apiVersion = "", kind, metadata } = object as Partial<KubeObject>;
    const found = findByKind(resources, { apiVersion: String(apiVersion), kind });
    const version = /(?:^|\/)(\w+)$/.exec(apiVersion)?.[1];
    if (!found || !version)
      throw new Error(
        `Unknown kind "${kind ?? ""}" in API version "${apiVersion}". For a custom resource, apply its CRD first.`,
      );
    const target = metadata?.namespace ?? namespace;
    const change = await planObject(
      { ...found, version },
      editableFields(object),
      target,
      found.namespaced && newNamespaces.has(target),
    );
    if (kind === "Namespace" && !change.before) newNamespaces.add(metadata?.name ?? "");
    changes.push(change);
  }
  return changes;
}

async function planObject(
  resource: Resource,
  object: JsonObject,
  namespace: string,
  inNewNamespace: boolean,
): Promise<Change> {
  const { name, generateName } = (object as Partial<KubeObject>).metadata ?? {};
  if (!name && !generateName) throw new Error(`Invalid ${resource.kind}: metadata.name is required.`);
  const path = apiPath(resource, namespace, name && String(name));
  const send = (query: typeof STRICT) =>
    name
      ? patch<JsonObject & KubeObject>(path, "apply", object, { ...query, force: true })
      : create<JsonObject & KubeObject>(path, object, query);
  const title = `${resource.kind} ${name ?? `${generateName}…`}${resource.namespaced ? ` in ${namespace}` : ""}`;
  const apply = async () => ({ resource, object: await send(STRICT) });
  if (inNewNamespace)
    return { title, after: object, caveat: "Dry run skipped because the namespace does not exist yet.", apply };
  const after = editableFields(await send(DRY_RUN));
  return { title, before: name ? await existing(path) : undefined, after, apply };
}

async function existing(path: string): Promise<JsonObject | undefined> {
  try {
    return editableFields(await json<JsonObject>(path));
  } catch (error) {
    if (toApiError(error).code === 404) return undefined;
    throw error;
  }
}
