// The operations of `Buffer` that Node.js implements in C++.
import { NativeDecoder, addressOf, asBytes, bytes, native, nativeAtob, nativeBtoa } from '../engine.js';
import { codedError } from '../errors.js';
import { codeUnits, decodeLatin1, decodeUtf8, decodeUtf8Bytes, encodeLatin1, encodeUtf8 } from '../text.js';
import { encoder, utf8Length } from '../text.js';

const { fill: fillBytes, indexOf, lastIndexOf, set } = Uint8Array.prototype;
const strictDecoder = new NativeDecoder('utf-8', { fatal: true });
const subarray = (address, length) => bytes.subarray(address, address + length);

/** The encodings, in the order of the numbers that the library uses for them. */
export const ENCODINGS = {
  ascii: {
    encode: encodeLatin1,
    decode(address, length) {
      if (native.is_ascii(address, length)) return native.JS_NewStringLen(address, length);
      const masked = subarray(address, length).map((byte) => byte & 0x7f);
      return native.JS_NewStringLen(addressOf(masked), length);
    },
  },
  utf8: { encode: encodeUtf8, decode: decodeUtf8 },
  base64: { encode: decodeBase64, decode: (address, length) => subarray(address, length).toBase64() },
  utf16le: {
    encode: (text) => new Uint8Array(codeUnits(text).buffer),
    decode(address, length) {
      const aligned = bytes.slice(address, address + length);
      return native.JS_NewStringUTF16(addressOf(aligned), length >> 1);
    },
  },
  latin1: { encode: encodeLatin1, decode: decodeLatin1 },
  hex: { encode: decodeHex, decode: (address, length) => subarray(address, length).toHex() },
  buffer: { encode: encodeUtf8 },
  base64url: {
    encode: decodeBase64,
    decode: (address, length) => subarray(address, length).toBase64({ alphabet: 'base64url', omitPadding: true }),
  },
};
export const ENCODINGS_BY_NUMBER = Object.values(ENCODINGS);

export default function buffer({ require }) {
  const { ascii, base64, base64url, hex, latin1, utf16le, utf8 } = ENCODINGS;
  return {
    asciiSlice: slicer(ascii),
    base64Slice: slicer(base64),
    base64urlSlice: slicer(base64url),
    hexSlice: slicer(hex),
    latin1Slice: slicer(latin1),
    ucs2Slice: slicer(utf16le),
    utf8Slice: slicer(utf8),
    asciiWriteStatic: writer(ascii),
    base64Write: writer(base64),
    base64urlWrite: writer(base64url),
    hexWrite: writer(hex),
    latin1WriteStatic: writer(latin1),
    ucs2Write: writer(utf16le),
    utf8WriteStatic: writer(utf8),

    // A program cannot observe an address, so any offset is aligned.
    arrayBufferAlignedOffset: () => 0,
    byteLengthUtf8Fast: utf8Length,
    compare: (left, right) => compare(addressOf(left), left.byteLength, addressOf(right), right.byteLength),
    createUnsafeArrayBuffer: (length) => new ArrayBuffer(length),
    indexOfBuffer: search,
    isAscii: (source) => native.is_ascii(addressOf(asBytes(source)), source.byteLength) === 1,
    isLatin1: (text) => !/[\u0100-\uffff]/.test(text),
    isUtf8: (source) => attempt(() => strictDecoder.decode(asBytes(source)), false) !== false,
    kMaxLength: 2 ** 31 - 1,
    setBufferPrototype() {},
    // `structuredClone` checks the library's own mark of a buffer that must not be transferred.
    setDetachKey() {},
    stringLengthUtf8: (source) => decodeUtf8Bytes(asBytes(source)).length,
    swap16: (view) => swap(view, 2),
    swap32: (view) => swap(view, 4),
    swap64: (view) => swap(view, 8),

    atob: (text) => attempt(() => nativeAtob(text), /^[\w+/\s]*$/.test(text) ? -1 : -2),
    btoa: (text) => attempt(() => nativeBtoa(text), -1),
    compareOffset(source, target, targetStart, sourceStart, targetEnd, sourceEnd) {
      const sourceLength = Math.min(sourceEnd, source.byteLength) - sourceStart;
      const targetLength = Math.min(targetEnd, target.byteLength) - targetStart;
      return compare(addressOf(source) + sourceStart, sourceLength, addressOf(target) + targetStart, targetLength);
    },
    copy(source, target, targetStart, sourceStart, length) {
      set.call(asBytes(target), new Uint8Array(source.buffer, source.byteOffset + sourceStart, length), targetStart);
      return length;
    },
    copyArrayBuffer(target, targetStart, source, sourceStart, length) {
      new Uint8Array(target).set(new Uint8Array(source, sourceStart, length), targetStart);
    },
    /** Returns -1 for an invalid pattern, and -2 for an invalid range. */
    fill(view, value, start, end, encoding) {
      if (start > end || end > view.byteLength) return -2;
      if (typeof value !== 'string' && !ArrayBuffer.isView(value)) return void fillBytes.call(view, value, start, end);

      const { encode } = ENCODINGS[require('internal/util').normalizeEncoding(encoding) ?? 'utf8'];
      const pattern = typeof value === 'string' ? encode(value) : asBytes(value);
      if (pattern.length === 0) return start < end ? -1 : undefined;
      const target = new Uint8Array(view.buffer, view.byteOffset + start, end - start);
      target.set(pattern.subarray(0, target.length));
      for (let filled = pattern.length; filled < target.length; filled *= 2) target.copyWithin(filled, 0, filled);
    },
    indexOfNumber(view, value, offset, isForward, end) {
      const from = offset < 0 ? offset + view.byteLength : offset;
      if (from < 0 && !isForward) return -1;
      const range = end < view.byteLength ? new Uint8Array(view.buffer, view.byteOffset, Math.max(end, 0)) : view;
      return (isForward ? indexOf : lastIndexOf).call(range, value & 255, Math.max(from, 0));
    },
    indexOfString(view, text, offset, number, isForward, end) {
      return search(view, ENCODINGS_BY_NUMBER[number].encode(text), offset, number, isForward, end);
    },
    /** The low byte of `key` masks the first byte. */
    mask(source, target, offset, length, key) {
      const masked = new Uint8Array(source.buffer, source.byteOffset, length).slice();
      for (let index = 0; index < length; index++) masked[index] ^= key >>> (8 * (index & 3));
      set.call(asBytes(target), masked, offset);
      return true;
    },
  };
}

function attempt(operation, fallback) {
  try {
    return operation();
  } catch {
    return fallback;
  }
}

/** Node.js accepts both alphabets, skips other characters, and stops at padding. */
function decodeBase64(text) {
  try {
    return Uint8Array.fromBase64(text, { alphabet: text.includes('-') || text.includes('_') ? 'base64url' : 'base64' });
  } catch {
    const clean = text
      .replace(/=.*|[^\w+/-]/gs, '')
      .replaceAll('-', '+')
      .replaceAll('_', '/');
    return Uint8Array.fromBase64(clean.length % 4 === 1 ? clean.slice(0, -1) : clean);
  }
}

/** Stops at the first invalid pair of digits. */
function decodeHex(text) {
  try {
    return Uint8Array.fromHex(text);
  } catch {
    const end = text.search(/[^\da-f]/i);
    return Uint8Array.fromHex(text.slice(0, (end < 0 ? text.length : end) & ~1));
  }
}

function checkIndex(index, limit, name) {
  if (index < 0) throw codedError(RangeError, 'ERR_OUT_OF_RANGE', 'Index out of range');
  if (index > limit) throw codedError(RangeError, 'ERR_BUFFER_OUT_OF_BOUNDS', `"${name}" is outside of buffer bounds`);
  return index >>> 0;
}

function checkView(view) {
  if (!ArrayBuffer.isView(view)) throw codedError(TypeError, 'ERR_INVALID_ARG_TYPE', 'argument must be a buffer');
}

function slicer({ decode }) {
  return (view, start = 0, end = view.byteLength) => {
    checkView(view);
    const first = checkIndex(start, view.byteLength, 'start');
    if (end < 0 || end > view.byteLength) checkIndex(-1);
    const length = (end >>> 0) - first;
    return length > 0 ? decode(addressOf(view) + first, length) : '';
  };
}

function writer({ encode }) {
  return (view, text, offset = 0, length = view.byteLength) => {
    checkView(view);
    if (typeof text !== 'string') throw codedError(TypeError, 'ERR_INVALID_ARG_TYPE', 'argument must be a string');
    const start = checkIndex(offset, view.byteLength, 'offset');
    const space = Math.min(checkIndex(length, Infinity), view.byteLength - start);
    if (encode === encodeUtf8) return encoder.encodeInto(text, subarray(addressOf(view) + start, space)).written;

    const encoded = encode(text);
    const count = Math.min(encoded.length, encode === ENCODINGS.utf16le.encode ? space & ~1 : space);
    native.memmove(addressOf(view) + start, addressOf(encoded), count);
    return count;
  };
}

function compare(left, leftLength, right, rightLength) {
  return Math.sign(
    native.memcmp(left, right, Math.max(0, Math.min(leftLength, rightLength))) || leftLength - rightLength,
  );
}

/** A match must lie before `end`. */
function search(view, needle, offset, encodingNumber, isForward, end) {
  const limit = Math.min(Math.max(Math.trunc(end), 0), view.byteLength);
  const step = ENCODINGS_BY_NUMBER[encodingNumber] === ENCODINGS.utf16le ? 2 : 1;
  const length = needle.byteLength - (needle.byteLength % step);
  const from = Math.trunc(offset < 0 ? offset + view.byteLength : offset);
  if (needle.byteLength === 0) return Math.min(Math.max(from, 0), limit);
  if (length === 0) return -1;

  const start = addressOf(view);
  const pattern = addressOf(needle);
  const last = limit - length;
  const matches = (index) => index % step === 0 && native.memcmp(start + index, pattern, length) === 0;
  if (!isForward) {
    for (let index = Math.min(from, last); index >= 0; index--) if (matches(index)) return index;
    return -1;
  }
  for (let index = Math.max(from - (from % step), 0); index <= last; index++) {
    const found = native.memchr(start + index, bytes[pattern], last - index + 1);
    if (found === 0) break;
    index = found - start;
    if (matches(index)) return index;
  }
  return -1;
}

function swap(view, size) {
  for (let start = 0; start < view.length; start += size) {
    new Uint8Array(view.buffer, view.byteOffset + start, size).reverse();
  }
  return view;
}
