/** Finds the field path at the cursor. Relies on indentation because partially typed YAML often does not parse. */
import { ITEM } from "./schema";

/** The editing context at the cursor. */
export interface Position {
  /** The path of the enclosing mapping when typing a key, or of the field when typing a value. */
  path: string[];
  typing: "key" | "value";
  /** The part of the word that is before the cursor. */
  word: string;
  /** The column at which the line's key begins. */
  indent: number;
  /** The other keys in the same mapping. */
  siblings: string[];
  /** The text of the document that the cursor is in. */
  document: string;
}

interface Line {
  /** The columns of the line's leading list dashes. */
  dashes: number[];
  indent: number;
  key?: string;
  isBlank: boolean;
}

/** Returns the context at `offset`, or undefined if the cursor is not in a key or plain scalar. */
export function positionAt(text: string, offset: number): Position | undefined {
  const above = (
    text
      .slice(0, offset)
      .split(/^---.*\n/m)
      .at(-1) ?? ""
  ).split("\n");
  const below = (text.slice(offset).split(/^---/m)[0] ?? "").split("\n");
  const document = above.join("\n") + below.join("\n");
  const typed = above.pop() ?? "";
  const match = /^[ -]*?(?:([\w./][\w./-]*): +)?([\w./][\w./-]*|)$/.exec(typed);
  if (!match) return undefined;
  const [, key, word = ""] = match;
  const line = parseLine(typed);
  const earlier = above
    .map(parseLine)
    .filter(({ isBlank }) => !isBlank)
    .reverse();
  const later = below
    .slice(1)
    .map(parseLine)
    .filter(({ isBlank }) => !isBlank);
  const path = pathTo(line, earlier);
  const siblings = siblingKeys(line, earlier, later);
  return {
    path: key ? [...path, key] : path,
    typing: key ? "value" : "key",
    word,
    indent: line.indent,
    siblings,
    document,
  };
}

function pathTo(line: Line, earlier: Line[]): string[] {
  const path = line.dashes.map(() => ITEM);
  let column = line.dashes[0] ?? line.indent;
  // A list can have the same indentation as its key.
  let inList = line.dashes.length > 0;
  for (const { dashes, indent, key } of earlier) {
    if (key && (indent < column || (inList && indent === column))) {
      path.unshift(key);
      [column, inList] = [indent, false];
    }
    for (const dash of dashes.toReversed()) {
      if (dash >= column) continue;
      path.unshift(ITEM);
      [column, inList] = [dash, true];
    }
  }
  return path;
}

function siblingKeys(line: Line, earlier: Line[], later: Line[]): string[] {
  const keys: string[] = [];
  for (const { indent, dashes, key } of line.dashes.length > 0 ? [] : earlier) {
    if (indent === line.indent && key) keys.push(key);
    if ((dashes[0] ?? indent) < line.indent) break;
  }
  for (const { indent, dashes, key } of later) {
    if ((dashes[0] ?? indent) < line.indent) break;
    if (indent === line.indent && key) keys.push(key);
  }
  return keys;
}

function parseLine(text: string): Line {
  const prefix = /^ *(?:-(?: +|$))*/.exec(text)?.[0] ?? "";
  return {
    dashes: [...prefix.matchAll(/-/g)].map(({ index }) => index),
    indent: prefix.length,
    key: /^["']?([^\s"':#]+)["']?:( |$)/.exec(text.slice(prefix.length))?.[1],
    isBlank: /^\s*(#|$)/.test(text),
  };
}
