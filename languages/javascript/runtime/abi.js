// Calls host functions through the canonical ABI, because the generated bindings cost more than a typical handler.
// Resources are plain integer handles. A function with a compound result returns a pointer, which the caller frees.
import { core, free, memory, realloc } from 'coracle:engine';

/** The most bytes in one read or write, and in the headers of one message. */
export const CHUNK_BYTES = 65536;
export const LIST_WORDS = 4096;
export const encoder = new TextEncoder();

export let listAddress, listBuffer, textAddress, textBuffer, chunkAddress, chunkBuffer;
let words = new Int32Array(0);

/** Returns the functions of a resource by their names in camel case, including `new` and `drop`. */
export function resource(module, type) {
  const functions = core[`${module}@0.2.10`];
  const found = { new: functions[`[constructor]${type}`], drop: functions[`[resource-drop]${type}`] };
  for (const [name, call] of Object.entries(functions)) {
    const method = name.split(`]${type}.`)[1];
    if (method) found[method.replace(/-(.)/g, (_, letter) => letter.toUpperCase())] = call;
  }
  return found;
}

/** Allocates the buffers for arguments. Each export calls this, because the engine frees them when it returns. */
export function allocateBuffers() {
  const address = realloc(0, 0, 8, LIST_WORDS * 4 + CHUNK_BYTES * 2);
  if (address === listAddress) return;
  listAddress = address;
  textAddress = listAddress + LIST_WORDS * 4;
  chunkAddress = textAddress + CHUNK_BYTES;
  listBuffer = new Int32Array(memory.buffer, listAddress, LIST_WORDS);
  textBuffer = new Uint8Array(memory.buffer, textAddress, CHUNK_BYTES);
  chunkBuffer = new Uint8Array(memory.buffer, chunkAddress, CHUNK_BYTES);
}

/** Reads 32 bits. Only the lowest 8 bits of a discriminant are defined. */
export function word(pointer) {
  return words[pointer >>> 2] ?? (words = new Int32Array(memory.buffer))[pointer >>> 2];
}

/** Takes the handle from a `result<own<T>>`. */
export function takeHandle(result, failure = 'invalid use of a WASI resource') {
  const hasFailed = word(result) & 255;
  const handle = word(result + 4);
  free(result);
  if (hasFailed) throw new TypeError(failure);
  return handle;
}

/** Takes the list whose address and length are at `pointer`. */
export function takeList(pointer, Type) {
  const address = word(pointer);
  const length = word(pointer + 4);
  if (length === 0) return new Type(0);
  const list = new Type(new Type(memory.buffer, address, length));
  free(address);
  return list;
}

/** Takes a list of bytes as a string with one character per byte. */
export function takeText(pointer) {
  const address = word(pointer);
  const length = word(pointer + 4);
  if (length === 0) return '';
  const text = String.fromCharCode.apply(null, new Uint8Array(memory.buffer, address, length));
  free(address);
  return text;
}

export function takeOptionalText(result) {
  const text = word(result) & 255 ? takeText(result + 4) : undefined;
  free(result);
  return text;
}
