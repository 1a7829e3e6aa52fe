// Tests the conversions for the host's storage interfaces.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromInteger, hostError, toBytes, toInteger } from '../modules/values.js';

test('a view yields only its own bytes', () => {
  assert.deepEqual(toBytes(new DataView(Uint8Array.of(1, 2, 3, 4).buffer, 1, 2)), Uint8Array.of(2, 3));
  assert.throws(() => toBytes([1]), /unsupported type Array/);
});

test('integers beyond 64 bits are rejected instead of wrapped', () => {
  assert.equal(toInteger(-(2n ** 63n)), -(2n ** 63n));
  assert.throws(() => toInteger(2n ** 63n), RangeError);
});

test('integers from the host keep their sign and precision', () => {
  assert.equal(fromInteger(2n ** 64n - 1n), -1);
  assert.equal(fromInteger(2n ** 53n), 2n ** 53n);
});

test('a host error names the operation and has a code', () => {
  const error = hostError('open the store', { tag: 'access-denied' });
  assert.equal(error.message, 'failed to open the store: access denied');
  assert.equal(error.code, 'access-denied');
});
