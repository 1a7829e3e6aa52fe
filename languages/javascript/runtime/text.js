// Conversions between strings and bytes, which run in the engine's compiled code where it has a suitable function.
import { NativeDecoder, NativeEncoder, addressOf, bytes, native, scratch, scratchIndex, words } from './engine.js';

export const encoder = new NativeEncoder();
const decoder = new NativeDecoder('utf-8', { ignoreBOM: true });

export function encodeUtf8(text) {
  return encoder.encode(text);
}

/** Replaces invalid sequences as the Encoding Standard requires. */
export function decodeUtf8(address, length) {
  if (native.is_ascii(address, length)) return native.JS_NewStringLen(address, length);
  return decoder.decode(bytes.subarray(address, address + length));
}

export function decodeUtf8Bytes(view) {
  return decodeUtf8(addressOf(view), view.byteLength);
}

export function decodeLatin1(address, length) {
  if (native.is_ascii(address, length)) return native.JS_NewStringLen(address, length);
  const units = new Uint16Array(bytes.subarray(address, address + length));
  return native.JS_NewStringUTF16(addressOf(units), length);
}

/** Keeps the low byte of each code unit. */
export function encodeLatin1(text) {
  const encoded = encoder.encode(text);
  return encoded.length === text.length ? encoded : new Uint8Array(codeUnits(text));
}

export function codeUnits(text) {
  const address = native.JS_ToCStringLenUTF16(scratch, text);
  if (address === 0) throw native.JS_GetException();
  const units = new Uint16Array(bytes.slice(address, address + 2 * words[scratchIndex]).buffer);
  native.JS_FreeCStringUTF16(address);
  return units;
}

/** A lone surrogate counts as three bytes, like the character that replaces it. */
export function utf8Length(text) {
  const address = native.JS_ToCStringLen2(scratch, text, 0);
  if (address === 0) throw native.JS_GetException();
  native.JS_FreeCString(address);
  return words[scratchIndex];
}

export function concatBytes(parts) {
  if (parts.length === 1) return parts[0];
  let length = 0;
  for (const part of parts) length += part.length;

  const joined = new Uint8Array(length);
  let offset = 0;
  for (const part of parts) {
    joined.set(part, offset);
    offset += part.length;
  }
  return joined;
}
