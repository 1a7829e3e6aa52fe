// Converts between JavaScript values and the canonical ABI. Types map to JavaScript as in jco.
//
// A codec has three functions. `load` reads a value that the host has written, and frees its allocations. `store`
// writes a value to memory, and `flatten` appends it to the arguments of a call. These two add the objects that must
// outlive the call to `retained`.
import { addressOf, asBytes, bytes, data, native, words } from '../engine.js';
import { decodeUtf8, encodeUtf8 } from '../text.js';

const ACCESSORS = {
  f32: 'Float32',
  f64: 'Float64',
  s8: 'Int8',
  s16: 'Int16',
  s32: 'Int32',
  s64: 'BigInt64',
  u8: 'Uint8',
  u16: 'Uint16',
  u32: 'Uint32',
  u64: 'BigUint64',
};

export const camelCase = (name) => name.toLowerCase().replace(/-(.)/g, (_, letter) => letter.toUpperCase());

/** `classOf` returns the class of a resource from its reference. */
export function createCodec(layout, classOf) {
  const { kind, names, size } = layout;
  const members = layout.members?.map((member) => member && createCodec(member, classOf));
  switch (kind) {
    case 'bool':
      return mapped(number('u8'), Boolean, (value) => (value ? 1 : 0));
    case 'char':
      return mapped(number('u32'), String.fromCodePoint, (value) => value.codePointAt(0));
    case 'own':
    case 'borrow': {
      const release = kind === 'own';
      const load = (handle) => classOf(layout.reference).adopt(handle);
      return mapped(number('s32'), load, (value) => classOf(layout.reference).handleOf(value, release));
    }
    case 'flags':
      return flags(names.map(camelCase), number(`u${size * 8}`));
    case 'string':
      return sequence(decodeUtf8, (value) => encodeUtf8(expectType(value, 'string')), 1);
    case 'list':
      return list(layout.members[0], members[0]);
    case 'record':
    case 'tuple':
      return product(layout, members);
    case 'enum':
    case 'option':
    case 'result':
    case 'variant':
      return sum(layout, members);
    default:
      return number(kind);
  }
}

function expectType(value, type) {
  if (typeof value !== type) throw new TypeError(`invalid argument: expected a ${type}, but got ${typeof value}`);
  return value;
}

function number(kind) {
  const get = data[`get${ACCESSORS[kind]}`].bind(data);
  const set = data[`set${ACCESSORS[kind]}`].bind(data);
  const convert = kind === 's64' || kind === 'u64' ? BigInt : Number;
  return {
    load: (address) => get(address, true),
    store: (value, address) => set(address, convert(value), true),
    flatten: (value, values) => values.push(convert(value)),
  };
}

function mapped(codec, decode, encode) {
  return {
    load: (address) => decode(codec.load(address)),
    store: (value, address) => codec.store(encode(value), address),
    flatten: (value, values) => values.push(encode(value)),
  };
}

function flags(names, codec) {
  const decode = (bits) => Object.fromEntries(names.map((name, index) => [name, Boolean(bits & (1 << index))]));
  const encode = (value) => names.reduce((bits, name, index) => (value[name] ? bits | (1 << index) : bits), 0);
  return mapped(codec, decode, encode);
}

/** `encode` returns the bytes of all elements, each of which has `size` bytes. */
function sequence(decode, encode, size) {
  const flatten = (value, values, retained) => {
    const encoded = encode(value, retained);
    retained.push(encoded);
    values.push(addressOf(encoded), encoded.length / size);
  };
  return {
    flatten,
    load(address) {
      const start = words[address >> 2];
      const value = decode(start, words[(address >> 2) + 1]);
      native.free(start);
      return value;
    },
    store(value, address, retained) {
      const values = [];
      flatten(value, values, retained);
      words.set(values, address >> 2);
    },
  };
}

function list({ kind, size }, element) {
  if (kind === 'u8') {
    const encode = (value) => asBytes(expectType(value, 'object'));
    return sequence((start, length) => bytes.slice(start, start + length), encode, 1);
  }
  const decode = (start, length) => Array.from({ length }, (_, index) => element.load(start + index * size));
  const encode = (items, retained) => {
    const encoded = new Uint8Array(items.length * size);
    const start = addressOf(encoded);
    items.forEach((item, index) => element.store(item, start + index * size, retained));
    return encoded;
  };
  return sequence(decode, encode, size);
}

function product({ names, offsets }, members) {
  const keys = names?.map(camelCase) ?? members.map((_, index) => index);
  const count = keys.length;
  return {
    load(address) {
      const value = names ? {} : [];
      for (let index = 0; index < count; index++) value[keys[index]] = members[index].load(address + offsets[index]);
      return value;
    },
    store(value, address, retained) {
      for (let index = 0; index < count; index++) {
        members[index].store(value[keys[index]], address + offsets[index], retained);
      }
    },
    flatten(value, values, retained) {
      for (let index = 0; index < count; index++) members[index].flatten(value[keys[index]], values, retained);
    },
  };
}

function sum(layout, members) {
  const { kind, names, flat, payloadOffset } = layout;
  const tag = number(`u${layout.tagSize * 8}`);
  // Without a tag, the two absent values of a nested option would be the same.
  const isNullable = kind === 'option' && layout.members[1].kind !== 'option';
  const caseOf = (value) => {
    if (isNullable) return value === undefined || value === null ? 0 : 1;
    const name = kind === 'enum' ? value : value?.tag;
    const index = names.indexOf(name);
    if (index < 0) throw new TypeError(`invalid argument ${name}: expected one of ${names.join(', ')}`);
    return index;
  };
  return {
    load(address) {
      const index = tag.load(address);
      if (kind === 'enum') return names[index];
      const payload = members[index]?.load(address + payloadOffset);
      if (isNullable) return payload;
      return members[index] ? { tag: names[index], val: payload } : { tag: names[index] };
    },
    store(value, address, retained) {
      const index = caseOf(value);
      tag.store(index, address);
      members[index]?.store(isNullable ? value : value.val, address + payloadOffset, retained);
    },
    flatten(value, values, retained) {
      const index = caseOf(value);
      const start = values.push(index);
      members[index]?.flatten(isNullable ? value : value.val, values, retained);
      for (let slot = 0; slot < flat.length - 1; slot++) {
        values[start + slot] = reinterpret(
          values[start + slot] ?? 0,
          layout.members[index]?.flat[slot],
          flat[slot + 1],
        );
      }
    },
  };
}

/** A float is passed as its bits if another case of the variant has an integer in that position. */
function reinterpret(value, from, to) {
  if (from === to) return value;
  if (from === 'f') return new Uint32Array(Float32Array.of(value).buffer)[0];
  if (from === 'd') return new BigInt64Array(Float64Array.of(value).buffer)[0];
  return value;
}
