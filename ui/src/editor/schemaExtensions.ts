/** Autocompletion, validation and field documentation based on the server's OpenAPI schemas. */
import {
  autocompletion,
  type Completion,
  type CompletionContext,
  type CompletionResult,
} from "@codemirror/autocomplete";
import { type Diagnostic, linter, lintGutter } from "@codemirror/lint";
import type { Extension } from "@codemirror/state";
import { type EditorView, hoverTooltip, type Tooltip } from "@codemirror/view";
import { json } from "../api/client";
import { type Position, positionAt } from "./position";
import { resolveReferences, type Schema, schemaAt, validate } from "./schema";
import { parseDocuments } from "./yaml";

type SchemaFinder = (apiVersion: unknown, kind: unknown) => Promise<Schema | undefined>;

/** Creates the extensions for one editor. Schemas are loaded per editor to pick up newly created CRDs. */
export function schemaExtensions(): Extension {
  const find = schemaFinder();
  return [
    autocompletion({ override: [(context) => complete(context, find)], icons: false, interactionDelay: 0 }),
    linter((view) => diagnose(view.state.doc.toString(), find), { delay: 300 }),
    lintGutter(),
    hoverTooltip((view, offset) => fieldTooltip(view, offset, find)),
  ];
}

function schemaFinder(): SchemaFinder {
  let index: Promise<{ paths: Record<string, { serverRelativeURL: string }> }> | undefined;
  const documents = new Map<string, Promise<Schema[]>>();
  const load = async (url: string) => {
    const { components } = await json<{ components: { schemas: Record<string, Schema> } }>(url);
    resolveReferences(components.schemas);
    return Object.values(components.schemas);
  };
  return async (apiVersion, kind) => {
    try {
      index ??= json("/openapi/v3");
      const url = (await index).paths[`${String(apiVersion).includes("/") ? "apis" : "api"}/${apiVersion}`]
        ?.serverRelativeURL;
      if (!url?.startsWith("/openapi/")) return undefined;
      if (!documents.has(url)) documents.set(url, load(url));
      return (await documents.get(url))?.find((schema) =>
        schema["x-kubernetes-group-version-kind"]?.some((entry) => entry.kind === kind),
      );
    } catch {
      // Schemas are optional because the dry run still validates. Clear the cache so that the next lookup retries.
      index = undefined;
      documents.clear();
      return undefined;
    }
  };
}

async function schemaOf({ document, path }: Position, find: SchemaFinder): Promise<Schema | undefined> {
  const field = (name: string) => new RegExp(`^${name}: *["']?([\\w./-]+)`, "m").exec(document)?.[1];
  return schemaAt(await find(field("apiVersion"), field("kind")), path);
}

async function complete(context: CompletionContext, find: SchemaFinder): Promise<CompletionResult | null> {
  const position = positionAt(context.state.doc.toString(), context.pos);
  if (!position || (!position.word && position.typing === "key" && !context.explicit)) return null;
  const schema = await schemaOf(position, find);
  const values = schema?.enum ?? (schema?.type === "boolean" ? [true, false] : []);
  const hasColon = /^[\w./-]*:/.test(context.state.sliceDoc(context.pos, context.state.doc.lineAt(context.pos).to));
  const options: Completion[] =
    position.typing === "value"
      ? values.map((value) => ({ label: String(value) }))
      : Object.entries(schema?.properties ?? {})
          .filter(([name]) => !position.siblings.includes(name))
          .map(([name, field]) => ({
            label: name,
            detail: field.type,
            info: field.description,
            boost: schema?.required?.includes(name) ? 1 : 0,
            apply: hasColon ? name : name + keySuffix(field, position.indent),
          }));
  return { from: context.pos - position.word.length, options, validFor: /^[\w./-]*$/ };
}

/** Returns the text to insert between a completed key and its value. */
function keySuffix({ type }: Schema, indent: number): string {
  const nextLine = `:\n${" ".repeat(indent + 2)}`;
  if (type === "array") return `${nextLine}- `;
  return type === "object" ? nextLine : ": ";
}

async function diagnose(text: string, find: SchemaFinder): Promise<Diagnostic[]> {
  const diagnostics: Diagnostic[] = [];
  for (const document of parseDocuments(text)) {
    const problems = document.errors.map(({ pos, message }) => ({
      from: pos[0],
      to: Math.min(pos[1], text.length),
      message,
    }));
    if (problems.length === 0) {
      problems.push(...validate(document.contents, await find(document.get("apiVersion"), document.get("kind"))));
    }
    diagnostics.push(...problems.map((problem) => ({ ...problem, severity: "error" as const })));
  }
  return diagnostics;
}

async function fieldTooltip({ state }: EditorView, offset: number, find: SchemaFinder): Promise<Tooltip | null> {
  const word = state.wordAt(offset);
  const position = word && state.sliceDoc(word.to, word.to + 1) === ":" && positionAt(state.doc.toString(), word.to);
  if (!position) return null;
  const description = (await schemaOf({ ...position, path: [...position.path, position.word] }, find))?.description;
  if (!description) return null;
  const dom = Object.assign(document.createElement("div"), { className: "field-help", textContent: description });
  return { pos: word.from, end: word.to, create: () => ({ dom }) };
}
