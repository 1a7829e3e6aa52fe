/** The schemas of the server's OpenAPI documents: walking them, and checking a document against one. */
import { isMap, isScalar, isSeq, type ParsedNode } from "yaml";

/** The part of a schema that the editor uses. References are resolved, so schemas may form circles. */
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

/** A mistake, between two offsets of the text. */
export interface Problem {
  from: number;
  to: number;
  message: string;
}

/** In a path, any element of a list. */
export const ITEM = "[]";

const TYPE_WORDS: Record<string, string> = {
  object: "an object",
  array: "a list",
  string: "a string",
  integer: "a whole number",
  number: "a number",
  boolean: "true or false",
};

/** Replaces the references among `schemas` by what they name, in place. */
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
  // A field's own description says more than that of its type.
  for (const [schema, target] of links) Object.assign(schema, { ...target, ...schema });
}

/** The schema at a path of field names and `ITEM`. */
export function schemaAt(root: Schema | undefined, path: string[]): Schema | undefined {
  return path.reduce((schema, step) => (step === ITEM ? schema?.items : schema && fieldOf(schema, step)), root);
}

/** Unknown and missing fields, wrong types and values. What only the server knows is left to the dry run. */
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
    const hint = schema.type === "string" && isScalar(node) ? " Put it in quotes." : "";
    return [problem(isScalar(node) ? node : (owner ?? node), `This has to be ${TYPE_WORDS[schema.type]}.${hint}`)];
  }
  if (isScalar(node) && schema.enum && !schema.enum.includes(node.value)) {
    return [problem(node, `This has to be one of ${schema.enum.join(", ")}.`)];
  }
  if (isSeq(node)) return node.items.flatMap((item) => validate(item as ParsedNode, schema.items));
  if (!isMap(node)) return [];
  const isClosed =
    schema.properties &&
    !schema.additionalProperties &&
    !schema["x-kubernetes-preserve-unknown-fields"] &&
    !schema["x-kubernetes-embedded-resource"];
  const names = node.items.map(({ key }) => (isScalar(key) ? key.source : ""));
  // A merge key brings in fields that are written elsewhere.
  const missing = names.includes("<<")
    ? []
    : (schema.required ?? []).filter((name) => !names.includes(name) && !schema.properties?.[name]?.default);
  const first = (owner === node ? node.items[0]?.key : owner) ?? node;
  return [
    ...missing.map((name) => problem(first, `The field ${name} is missing.`)),
    ...node.items.flatMap(({ key, value }, index) => {
      const name = names[index] ?? "";
      const field = fieldOf(schema, name);
      return !field && isClosed && name !== "<<"
        ? [problem(key, `There is no field ${name} here.`)]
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
