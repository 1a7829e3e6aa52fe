// The sizes, alignments and flattened forms of WIT types, as the component model's canonical ABI defines them.
// A flattened form is a string with the letter of each core type: i32 `i`, i64 `I`, f32 `f` and f64 `d`.

export const FLAT_PARAMETERS_MAX = 16;

const PRIMITIVES = {
  bool: [1, 'i'],
  char: [4, 'i'],
  f32: [4, 'f'],
  f64: [8, 'd'],
  s8: [1, 'i'],
  s16: [2, 'i'],
  s32: [4, 'i'],
  s64: [8, 'I'],
  u8: [1, 'i'],
  u16: [2, 'i'],
  u32: [4, 'i'],
  u64: [8, 'I'],
};

const alignTo = (offset, alignment) => Math.ceil(offset / alignment) * alignment;
const scalar = (size, flat = 'i') => ({ size, alignment: size, flat });
const bytesForBits = (bits) => (bits <= 8 ? 1 : bits <= 16 ? 2 : 4);

/** Returns the signature of an imported function, in the notation of signatures.js. */
export function coreSignature({ parameters, result }, types) {
  const { flat } = layoutOf({ kind: 'tuple', members: parameters }, types);
  const passed = flat.length > FLAT_PARAMETERS_MAX ? 'i' : flat;
  const returned = result ? layoutOf(result, types).flat : '';
  return returned.length > 1 ? `${passed}i>` : `${passed}>${returned}`;
}

/**
 * Returns the `kind`, `size`, `alignment` and `flat` form of a type from build/wit.mjs. A compound type also has the
 * layouts of its `members`, and their `names` and `offsets`.
 */
export function layoutOf(type, types) {
  if (typeof type === 'string' && type.includes('#')) return layoutOf(types[type], types);
  if (type === 'string') return { kind: type, size: 8, alignment: 4, flat: 'ii' };
  if (typeof type === 'string') return { kind: type, ...scalar(...PRIMITIVES[type]) };

  const { kind } = type;
  if (kind === 'own') return { ...type, ...scalar(4) };

  const isNamed = ['enum', 'flags', 'record', 'variant'].includes(kind);
  const names = isNamed ? type.members.map((member) => member.name) : undefined;
  const members = type.members
    .map((member) => (isNamed ? member.type : member))
    .map((item) => item && layoutOf(item, types));
  switch (kind) {
    case 'borrow':
      return { ...members[0], kind };
    case 'list':
      return { kind, members, size: 8, alignment: 4, flat: 'ii' };
    case 'flags':
      return { kind, names, ...scalar(bytesForBits(names.length)) };
    case 'record':
    case 'tuple':
      return { kind, names, ...product(members) };
    case 'enum':
    case 'variant':
      return { kind, names, ...sum(members) };
    case 'option':
      return { kind, names: ['none', 'some'], ...sum([null, members[0]]) };
    case 'result':
      return { kind, names: ['ok', 'err'], ...sum([members[0], members[1]]) };
    default:
      throw new Error(`the WIT type ${kind} is not supported`);
  }
}

function product(members) {
  const offsets = [];
  let end = 0;
  for (const member of members) {
    offsets.push(alignTo(end, member.alignment));
    end = offsets.at(-1) + member.size;
  }
  const alignment = Math.max(1, ...members.map((member) => member.alignment));
  const flat = members.map((member) => member.flat).join('');
  return { members, offsets, size: alignTo(end, alignment), alignment, flat };
}

function sum(members) {
  const payloads = members.filter(Boolean);
  const tagSize = bytesForBits(Math.log2(members.length));
  const alignment = Math.max(tagSize, ...payloads.map((payload) => payload.alignment));
  const payloadOffset = alignTo(tagSize, Math.max(1, ...payloads.map((payload) => payload.alignment)));
  const size = alignTo(payloadOffset + Math.max(0, ...payloads.map((payload) => payload.size)), alignment);

  const joined = [];
  for (const payload of payloads) {
    [...payload.flat].forEach((letter, index) => {
      const other = joined[index] ?? letter;
      joined[index] = other === letter ? letter : /^[if]+$/.test(other + letter) ? 'i' : 'I';
    });
  }
  return { members, tagSize, payloadOffset, size, alignment, flat: `i${joined.join('')}` };
}
