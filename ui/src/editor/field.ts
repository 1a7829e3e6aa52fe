/** Finds a field such as `spec.containers[0].image` in the text of a manifest, for links that lead to it. */
import { isMap, isNode, isScalar, isSeq, parseDocument } from "yaml";

/**
 * What to select: a plain value, so that typing replaces it, or else the field's key. For a field that is absent it is
 * the nearest one above.
 */
export function rangeOfField(text: string, field: string): [from: number, to: number] {
  let node: unknown = parseDocument(text).contents;
  let found: readonly number[] = [0, 0];
  for (let rest = field.replace(/\[(\d+)\]/g, ".$1"); rest; ) {
    // Keys may have dots in them, as those of resources do.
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
