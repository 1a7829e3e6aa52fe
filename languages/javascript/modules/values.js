// Conversions between JavaScript values and those of the host's storage interfaces.

export function toBytes(value) {
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  throw new TypeError(`invalid value: unsupported type ${value?.constructor?.name ?? value}`);
}

/** The generated bindings would wrap an integer that is out of range. */
export function toInteger(value) {
  const integer = BigInt(value);
  if (BigInt.asIntN(64, integer) !== integer)
    throw new RangeError(`invalid integer ${value}: expected at most 64 bits`);
  return integer;
}

/** Returns a number, unless that would lose precision. */
export function fromInteger(value) {
  const integer = BigInt.asIntN(64, value);
  return Number.isSafeInteger(Number(integer)) ? Number(integer) : integer;
}

/** Converts a WIT error variant, if there is one. */
export function hostError(operation, payload) {
  if (!payload) return undefined;
  const error = new Error(`failed to ${operation}: ${payload.val ?? payload.tag.replaceAll('-', ' ')}`);
  return Object.assign(error, { code: payload.tag });
}
