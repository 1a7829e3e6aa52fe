// Key derivation and password hashes.
import { codedError } from '../../errors.js';
import { HASH_BYTES, commonHashNamed } from './hashes.js';
import { secretOf } from './keys.js';
import { call, job } from './support.js';

/** The libraries reject an empty output, which Node.js allows. */
const derive = (length, operation) => () => (length === 0 ? new ArrayBuffer(0) : call(operation).buffer);

export const derivation = {
  PBKDF2Job: job((password, salt, iterations, length, name) => {
    const hash = commonHashNamed(name, 'PBKDF2');
    return derive(length, ({ pbkdf2 }) => pbkdf2(hash, secretOf(password), salt, iterations, length));
  }),

  HKDFJob: job((name, key, salt, info, length) => {
    const hash = commonHashNamed(name, 'HKDF');
    if (length > 255 * HASH_BYTES[hash])
      throw codedError(RangeError, 'ERR_CRYPTO_INVALID_KEYLEN', 'Invalid key length');
    return derive(length, ({ hkdf }) => hkdf(hash, secretOf(key), salt, info, length));
  }),

  ScryptJob: job((password, salt, n, r, p, memoryMax, length) => {
    const invalid = (cause) =>
      codedError(RangeError, 'ERR_CRYPTO_INVALID_SCRYPT_PARAMS', `Invalid scrypt params: ${cause}`);
    if (n < 2 || n & (n - 1)) throw invalid('expected a power of 2 for N');
    if (n >= 2 ** (16 * r) || 128 * r * (n + p + 2) > memoryMax) throw invalid('memory limit exceeded');
    return derive(length, ({ scrypt }) => scrypt(password, salt, n, r, p, length));
  }),

  kTypeArgon2d: 'argon2d',
  kTypeArgon2i: 'argon2i',
  kTypeArgon2id: 'argon2id',
  Argon2Job: job((password, salt, lanes, length, memoryKib, passes, secret, associatedData, kind) => {
    const options = { kind, memoryKib, passes, lanes, secret, associatedData };
    return derive(length, ({ argon2 }) => argon2(secretOf(password), salt, options, length));
  }),
};
