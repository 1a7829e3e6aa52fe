/** Locates a field path such as `spec.containers[0].image` in a manifest, for deep links into the editor. */
import { isMap, isNode, isScalar, isSeq, parseDocument } from "yaml";

/**
 * Returns the range to select: the value of a scalar field, so that typing replaces it, or otherwise the key. Falls
 * back to the nearest ancestor if the field is missing.
 */
export function findFieldRange(text: string, field: string): [from: number, to: number] {
  let node: unknown = parseDocument(text).contents;
  let found: readonly number[] = [0, 0];
  for (let rest = field.replace(/\[(\d+)\]/g, ".$1"); rest;) {
    // Keys can contain dots, as in extended resource names.
    const step = childrenOf(node).find(({ name }) => `${rest}.`.startsWith(`${name}.`));
    if (!step) break;
    node = step.value;
    rest = rest.slice(step.name.length + 1);
    found = (!rest && isScalar(node) ? node.range : step.range) ?? found;
  }
  return [found[0] ?? 0, found[1] ?? 0];
}

function childrenOf(node: unknown): { name: string; value: unknown; range?: readonly number[] | null }[] {
  if (isMap(node))
    return node.items.flatMap(({ key, value }) =>
      isScalar(key) ? [{ name: String(key.value), value, range: key.range }] : [],
    );
  if (!isSeq(node)) return [];
  return node.items.map((value, index) => {
    const start = (isNode(value) && value.range?.[0]) || 0;
    return { name: String(index), value, range: [start, start] };
  });
}
