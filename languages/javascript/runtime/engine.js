// Access to the engine's C API and to linear memory. The engine never moves an object or the contents of a buffer.
import { CALLBACKS } from './signatures.js';

/** The most that an ArrayBuffer can span, and therefore the limit of the heap. */
const ADDRESS_BYTES = 2 ** 31 - 8;
const HEAP_BYTES_MAX = ADDRESS_BYTES - (128 << 20);
/**
 * Deeper recursion throws a RangeError. The engine measures only its stack in linear memory. It uses up to 4.5 times as
 * much of the host's, which has 1 MiB, and whose overflow would end the process.
 */
const STACK_BYTES = 208 << 10;
const EVAL_OPTIONS_VERSION = 1;
/** The offset of `has_tla` in `JSModuleDef`, for which the API has no function. */
const HAS_TLA_OFFSET = 92;

export const EVAL_MODULE = 1;
export const EVAL_COMPILE_ONLY = 32;

/** The functions in signatures.js, and the imports of the world. */
export const { native } = globalThis;
/** Classes from the engine's extensions. The library defines its own globals with these names. */
export const { TextDecoder: NativeDecoder, TextEncoder: NativeEncoder, URL: NativeUrl } = globalThis;
export const { atob: nativeAtob, btoa: nativeBtoa, queueMicrotask: enqueueJob } = globalThis;
for (const name of ['native', 'DOMException', 'InternalError', 'performance']) delete globalThis[name];

/** A buffer cannot start at the null pointer, so `memory` starts this many bytes before it. */
export const MEMORY_OFFSET = 8;
/** Linear memory. It extends beyond the end, so it remains valid when the memory grows. */
export const memory = native.JS_NewArrayBuffer(-MEMORY_OFFSET, ADDRESS_BYTES, 0, 0, 0, 0);
/** Views whose first element is at address 0. */
export const bytes = new Uint8Array(memory, MEMORY_OFFSET);
export const words = new Int32Array(memory, MEMORY_OFFSET);
export const data = new DataView(memory, MEMORY_OFFSET);

/** Sixteen bytes for the output parameters of a call. */
export const scratch = native.malloc(16);
export const scratchIndex = scratch >> 2;

const mainContext = native.qjs_get_context_ptr();
native.JS_SetMaxStackSize(STACK_BYTES);
native.JS_SetMemoryLimit(HEAP_BYTES_MAX);

/** Implements one of `CALLBACKS`, and returns its function pointer. */
export function setCallback(name, callback) {
  return native.set_callback(Object.keys(CALLBACKS).indexOf(name), callback);
}

export function allocate(length) {
  const address = native.malloc(length || 1);
  if (address <= 0) throw new RangeError(`failed to allocate ${length} bytes`);
  return address;
}

/** Returns a Uint8Array that shares the memory of any view or ArrayBuffer. */
export function asBytes(source) {
  if (source instanceof Uint8Array) return source;
  if (ArrayBuffer.isView(source)) return new Uint8Array(source.buffer, source.byteOffset, source.byteLength);
  return new Uint8Array(source);
}

/** Returns the address of the first byte of a view. It is valid while the caller holds the view. */
export function addressOf(view) {
  return view.byteLength === 0 ? 0 : native.JS_GetUint8Array(scratch, asBytes(view));
}

export function readCString(address) {
  return native.JS_NewStringLen(address, native.strlen(address));
}

/** Calls `use` with the address and length of a UTF-8 copy of `text`, which ends with a null byte. */
export function withCString(text, use) {
  const address = native.JS_ToCStringLen2(scratch, text, 0);
  if (address === 0) throw native.JS_GetException();
  try {
    return use(address, words[scratchIndex]);
  } finally {
    native.JS_FreeCString(address);
  }
}

/** Evaluates a global script, or a module. `line` is the number of its first line. */
export function evaluate(source, filename, flags = 0, line = 1, context = mainContext) {
  return withCString(filename, (name) => {
    const options = Int32Array.of(EVAL_OPTIONS_VERSION, flags, name, line, 0, 0);
    return withCString(source, (address, length) => native.JS_Eval2(context, address, length, addressOf(options)));
  });
}

/** Returns whether a compiled module uses top-level `await`. */
export function hasTopLevelAwait(module) {
  return bytes[native.pointer_of(module) + HAS_TLA_OFFSET] === 1;
}

// This runs during the build, so an engine with another layout fails there.
for (const [source, expected] of Object.entries({ 'await 0': true, 'async () => await 0': false })) {
  if (hasTopLevelAwait(evaluate(source, 'sample', EVAL_MODULE | EVAL_COMPILE_ONLY)) !== expected) {
    throw new Error('invalid HAS_TLA_OFFSET: the layout of JSModuleDef has changed');
  }
}
