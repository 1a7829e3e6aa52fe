// The format of collation tables, shared by the build and the runtime.
//
// A unit is a character, or a contraction: a sequence that sorts as one, such as Czech "ch". A table has:
// - `order`: one character for each primary weight, in ascending order. Its index is the weight.
// - `records`: the weights of all other units. Primary weights are given as characters of `order`.
// - `contractions`: the units that have several characters.
// - `lastPunctuation`: the last character of `order` that `ignorePunctuation` ignores.
//
// Both strings are searched in place, because an object for each of 70,000 characters would take megabytes.

/** The secondary and tertiary weight of a plain lowercase letter. */
export const COMMON_WEIGHT = 0x20;

/** The distance between the secondary weights of two combining marks. */
export const ACCENT_STEP = 0x80;

/** Noncharacters, which are never units. */
const RECORD = '\ufdd0';
const FIELD = '\ufdd1';

export function encodeUnit(unit, primaries, secondaries, tertiary) {
  return RECORD + [unit, primaries, String.fromCharCode(tertiary, ...secondaries)].join(FIELD);
}

/** Returns `{ primaries, secondaries, tertiary }`, of which the first two are strings, or undefined. */
export function decodeUnit(table, unit) {
  if (unit.length === (unit.codePointAt(0) > 0xffff ? 2 : 1) && table.order.includes(unit)) {
    return { primaries: unit, secondaries: String.fromCharCode(COMMON_WEIGHT), tertiary: COMMON_WEIGHT };
  }

  const start = table.records.indexOf(RECORD + unit + FIELD);
  if (start < 0) {
    return undefined;
  }
  const end = table.records.indexOf(RECORD, start + 1);
  const [, primaries, weights] = table.records.slice(start, end < 0 ? undefined : end).split(FIELD);
  return { primaries, secondaries: weights.slice(1), tertiary: weights.charCodeAt(0) };
}
