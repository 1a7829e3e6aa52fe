/** kubectl-compatible YAML parsing, and helpers for displaying and comparing objects. */
import { type Document, isScalar, parseAllDocuments, stringify, type Tags } from "yaml";
import type { KubeObject } from "../api/types";

/** A decoded mapping. */
export type JsonObject = Record<string, unknown>;

/** YAML 1.1, where `0644` is octal and `yes` is true, except that timestamps remain strings as in JSON. */
const DIALECT = {
  version: "1.1",
  customTags: (tags: Tags) =>
    tags.filter((tag) => typeof tag === "string" || !(tag.tag.endsWith(":timestamp") || tag.format === "TIME")),
} as const;

const SERVER_METADATA = ["managedFields", "resourceVersion", "generation", "uid", "creationTimestamp"];

/** Parses YAML documents with their errors and source positions. Skips empty documents. */
export function parseDocuments(text: string): Document.Parsed[] {
  const documents: Document.Parsed[] = parseAllDocuments(text, { ...DIALECT, prettyErrors: false });
  return documents.filter(
    ({ contents, errors }) => errors.length > 0 || (isScalar(contents) ? contents.value !== null : contents),
  );
}

/** Parses YAML documents into objects. Throws on the first error; syntax errors include the line number. */
export function parseObjects(text: string): JsonObject[] {
  return parseDocuments(text).map((document) => {
    const [error] = document.errors;
    if (error) throw new Error(`Line ${text.slice(0, error.pos[0]).split("\n").length}: ${error.message}`);
    const object = document.toJS();
    if (!isJsonObject(object)) throw new Error("Each document must be an object with apiVersion and kind.");
    return object;
  });
}

/** Serializes a value as YAML without line folding. */
export function toYaml(value: unknown, options: { sorted?: boolean } = {}): string {
  if (value === undefined) return "";
  return stringify(value, {
    version: "1.1",
    customTags: DIALECT.customTags,
    compat: "core",
    lineWidth: 0,
    aliasDuplicateObjects: false,
    sortMapEntries: options.sorted,
  });
}

/** Puts fields in conventional order and hides the last-applied-configuration annotation, which edits preserve. */
export function forDisplay({ apiVersion, kind, metadata, status, ...rest }: KubeObject & JsonObject): JsonObject {
  const { name, namespace, labels, annotations = {}, ...others } = metadata;
  const { "kubectl.kubernetes.io/last-applied-configuration": _, ...visibleAnnotations } = annotations;
  const first = {
    name,
    namespace,
    labels,
    annotations: Object.keys(visibleAnnotations).length > 0 ? visibleAnnotations : undefined,
  };
  return { apiVersion, kind, metadata: { ...first, ...others }, ...rest, status };
}

/** Strips the status and server-managed metadata from an object. */
export function editableFields(object: JsonObject): JsonObject {
  const { status: _, ...rest } = object;
  if (!isJsonObject(object.metadata)) return rest;
  const kept = Object.entries(object.metadata).filter(([key]) => !SERVER_METADATA.includes(key));
  return { ...rest, metadata: Object.fromEntries(kept) };
}

/** The JSON merge patch (RFC 7386) that turns `before` into `after`. */
export function mergePatch(before: JsonObject, after: JsonObject): JsonObject {
  const own = (fields: JsonObject, key: string) => (Object.hasOwn(fields, key) ? fields[key] : undefined);
  const changes = [...new Set([...Object.keys(before), ...Object.keys(after)])].flatMap((key) => {
    const [old, updated] = [own(before, key), own(after, key)];
    // Removing the last visible annotation must not remove hidden annotations.
    if (isJsonObject(old) && (isJsonObject(updated) || (key === "annotations" && !updated))) {
      const nested = mergePatch(old, (updated ?? {}) as JsonObject);
      return Object.keys(nested).length > 0 ? [[key, nested]] : [];
    }
    return JSON.stringify(old) === JSON.stringify(updated) ? [] : [[key, updated ?? null]];
  });
  return Object.fromEntries(changes);
}

/** Whether a value is a mapping. */
export function isJsonObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
