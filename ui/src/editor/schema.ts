/** OpenAPI schema traversal and document validation. */
import { isMap, isScalar, isSeq, type ParsedNode } from "yaml";

/** The schema fields used by the editor. References are resolved in place, so schemas can be cyclic. */
export interface Schema {
  type?: string;
  description?: string;
  properties?: Record<string, Schema>;
  additionalProperties?: Schema | boolean;
  items?: Schema;
  required?: string[];
  enum?: unknown[];
  default?: unknown;
  format?: string;
  $ref?: string;
  allOf?: Schema[];
  "x-kubernetes-int-or-string"?: boolean;
  "x-kubernetes-preserve-unknown-fields"?: boolean;
  "x-kubernetes-embedded-resource"?: boolean;
  "x-kubernetes-group-version-kind"?: { kind: string }[];
}

/** A validation error and its text range. */
export interface Problem {
  from: number;
  to: number;
  message: string;
}

/** The path segment that stands for any list item. */
export const ITEM = "[]";

const TYPE_NAMES: Record<string, string> = {
  object: "an object",
  array: "a list",
  string: "a string",
  integer: "an integer",
  number: "a number",
  boolean: "true or false",
};

/** Resolves `$ref` references in `schemas` in place. */
export function resolveReferences(schemas: Record<string, Schema>): void {
  const links: [Schema, Schema | undefined][] = [];
  const visit = (schema: Schema | boolean | undefined) => {
    if (typeof schema !== "object") return;
    const reference = schema.$ref ?? schema.allOf?.[0]?.$ref;
    if (reference) links.push([schema, schemas[reference.replace(/.*\//, "")]]);
    for (const child of [...Object.values(schema.properties ?? {}), schema.items, schema.additionalProperties])
      visit(child);
  };
  Object.values(schemas).forEach(visit);
  // Prefer the field's description over the less specific description of its type.
  for (const [schema, target] of links) Object.assign(schema, { ...target, ...schema });
}

/** The schema at a path of field names and `ITEM`. */
export function schemaAt(root: Schema | undefined, path: string[]): Schema | undefined {
  return path.reduce((schema, step) => (step === ITEM ? schema?.items : schema && fieldOf(schema, step)), root);
}

/** Checks for unknown or missing fields and invalid types or enum values. The dry run validates everything else. */
export function validate(node: ParsedNode | null, schema: Schema | undefined, owner = node): Problem[] {
  if (!node || !schema || (isScalar(node) && node.value === null)) return [];
  const actual = typeOf(node);
  const isLoose = schema["x-kubernetes-int-or-string"] || schema.format === "int-or-string";
  if (
    actual &&
    schema.type &&
    !isLoose &&
    actual !== schema.type &&
    !(actual === "integer" && schema.type === "number")
  ) {
    const hint = schema.type === "string" && isScalar(node) ? " Quote the value." : "";
    return [problem(isScalar(node) ? node : (owner ?? node), `Expected ${TYPE_NAMES[schema.type]}.${hint}`)];
  }
  if (isScalar(node) && schema.enum && !schema.enum.includes(node.value)) {
    return [problem(node, `Expected one of: ${schema.enum.join(", ")}.`)];
  }
  if (isSeq(node)) return node.items.flatMap((item) => validate(item as ParsedNode, schema.items));
  if (!isMap(node)) return [];
  const isClosed =
    schema.properties &&
    !schema.additionalProperties &&
    !schema["x-kubernetes-preserve-unknown-fields"] &&
    !schema["x-kubernetes-embedded-resource"];
  const names = node.items.map(({ key }) => (isScalar(key) ? key.source : ""));
  // A YAML merge key may supply the required fields.
  const missing = names.includes("<<")
    ? []
    : (schema.required ?? []).filter((name) => !names.includes(name) && !schema.properties?.[name]?.default);
  const first = (owner === node ? node.items[0]?.key : owner) ?? node;
  return [
    ...missing.map((name) => problem(first, `Missing required field ${name}.`)),
    ...node.items.flatMap(({ key, value }, index) => {
      const name = names[index] ?? "";
      const field = fieldOf(schema, name);
      return !field && isClosed && name !== "<<"
        ? [problem(key, `Unknown field ${name}.`)]
        : validate(value, field, key);
    }),
  ];
}

function fieldOf({ properties = {}, additionalProperties }: Schema, name: string): Schema | undefined {
  if (Object.hasOwn(properties, name)) return properties[name];
  return typeof additionalProperties === "object" ? additionalProperties : undefined;
}

function typeOf(node: ParsedNode): string | undefined {
  if (isMap(node)) return "object";
  if (isSeq(node)) return "array";
  if (!isScalar(node)) return undefined;
  return Number.isInteger(node.value) ? "integer" : typeof node.value;
}

function problem({ range }: ParsedNode, message: string): Problem {
  return { from: range[0], to: range[1], message };
}
