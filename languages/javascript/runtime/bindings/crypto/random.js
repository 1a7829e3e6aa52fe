// Random bytes and secret keys.
import { asBytes } from '../../engine.js';
import { host } from '../../host.js';
import { KeyObjectHandle, createCryptoKey } from './keys.js';
import { inParts, job } from './support.js';

function fill(bytes) {
  inParts(bytes, (part) => part.set(host('wasi:random/random').getRandomBytes(BigInt(part.length))));
}

function fillRange(target, offset, length) {
  fill(asBytes(target).subarray(offset, offset + length));
}

/** The bits that fill up the last byte are zero. */
function generateSecret(bits) {
  const secret = new Uint8Array(Math.ceil(bits / 8));
  fill(secret);
  secret[secret.length - 1] &= 0xff << (secret.length * 8 - bits);
  return new KeyObjectHandle('secret', secret);
}

export const random = {
  randomFillSync: fillRange,
  secureBuffer: (length) => new Uint8Array(length),

  RandomBytesJob: job((target, offset, length) => () => fillRange(target, offset, length)),

  SecretKeyGenJob: job(
    // `crypto.generateKey` rounds down to whole bytes.
    (bits) => () => generateSecret(bits - (bits % 8)),
    (bits, algorithm, usages, isExtractable) => () =>
      createCryptoKey(generateSecret(bits), algorithm, usages, isExtractable),
  ),
};
