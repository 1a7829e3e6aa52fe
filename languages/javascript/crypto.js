// Implements `crypto.subtle`, except for `digest`, with `coracle:crypto`. The engine's keys cannot be exported, so
// its other methods cannot be mixed with these.
import { aesGcmDecrypt, aesGcmEncrypt, equal, hkdf, hmac, pbkdf2, sign, verify } from 'coracle:crypto/primitives@0.1.0';
import {
  ALGORITHMS,
  CryptoKey,
  HASHES,
  buffer,
  bytes,
  call,
  exportKey,
  fail,
  generateKey,
  importKey,
  integer,
  nameIn,
  secretBits,
  stateOf,
} from './crypto-keys.js';

globalThis.CryptoKey = CryptoKey;

Object.assign(Object.getPrototypeOf(crypto.subtle), {
  async generateKey(algorithm, extractable, usages) {
    return generateKey(algorithm, extractable, usages);
  },

  async importKey(format, data, algorithm, extractable, usages) {
    return importKey(format, data, algorithm, extractable, usages);
  },

  async exportKey(format, key) {
    return exportKey(format, key);
  },

  async sign(algorithm, key, data) {
    const state = authorize(algorithm, key, 'sign');
    const [{ scheme }, hash] = [ALGORITHMS[state.name], signatureHash(algorithm, state)];
    if (scheme) return buffer(call(() => sign(scheme, hash, state.material, bytes(data))));
    return buffer(call(() => hmac(hash, state.material, bytes(data))));
  },

  async verify(algorithm, key, signature, data) {
    const state = authorize(algorithm, key, 'verify');
    const [{ scheme }, hash] = [ALGORITHMS[state.name], signatureHash(algorithm, state)];
    if (scheme) return call(() => verify(scheme, hash, state.material, bytes(data), bytes(signature)));
    return call(() => equal(hmac(hash, state.material, bytes(data)), bytes(signature)));
  },

  async encrypt(algorithm, key, data) {
    return cipher(aesGcmEncrypt, algorithm, authorize(algorithm, key, 'encrypt'), data);
  },

  async decrypt(algorithm, key, data) {
    return cipher(aesGcmDecrypt, algorithm, authorize(algorithm, key, 'decrypt'), data);
  },

  async deriveBits(algorithm, key, length) {
    return derive(algorithm, authorize(algorithm, key, 'deriveBits'), length);
  },

  async deriveKey(algorithm, key, derivedAlgorithm, extractable, usages) {
    const secret = derive(algorithm, authorize(algorithm, key, 'deriveKey'), secretBits(derivedAlgorithm));
    return importKey('raw', secret, derivedAlgorithm, extractable, usages);
  },

  async wrapKey(format, key, wrappingKey, algorithm) {
    const state = authorize(algorithm, wrappingKey, 'wrapKey');
    const exported = exportKey(format, key);
    const data = format === 'jwk' ? new TextEncoder().encode(JSON.stringify(exported)) : exported;
    return cipher(aesGcmEncrypt, algorithm, state, data);
  },

  async unwrapKey(format, wrapped, wrappingKey, algorithm, keyAlgorithm, extractable, usages) {
    const data = cipher(aesGcmDecrypt, algorithm, authorize(algorithm, wrappingKey, 'unwrapKey'), wrapped);
    return importKey(format, format === 'jwk' ? parseJwk(data) : data, keyAlgorithm, extractable, usages);
  },
});

// Returns the state of a key if it allows the operation.
function authorize(algorithm, key, usage) {
  const state = stateOf(key);
  const name = nameIn(ALGORITHMS, algorithm);
  if (!ALGORITHMS[name].usages.includes(usage)) fail('NotSupportedError', `${name} does not support ${usage}`);
  if (name !== state.name) fail('InvalidAccessError', `invalid key: expected ${name}, found ${state.name}`);
  if (!state.usages.includes(usage)) fail('InvalidAccessError', `the key does not have the usage ${usage}`);
  return state;
}

function signatureHash(algorithm, state) {
  if (state.name === 'Ed25519') return 'sha512';
  const hash = HASHES[state.hash ?? nameIn(HASHES, algorithm.hash)];
  if (state.name === 'RSA-PSS' && integer(algorithm.saltLength, 'saltLength') !== hash.bytes) {
    fail('NotSupportedError', `unsupported saltLength: expected ${hash.bytes}`);
  }
  return hash.id;
}

function cipher(operation, { iv, additionalData = new Uint8Array(), tagLength = 128 }, { material }, data) {
  if (integer(tagLength, 'tagLength') !== 128) fail('NotSupportedError', 'unsupported tagLength: expected 128');
  return buffer(call(() => operation(material, bytes(iv), bytes(additionalData), bytes(data))));
}

function derive(algorithm, { name, material }, bits) {
  const [hash, salt] = [HASHES[nameIn(HASHES, algorithm.hash)].id, bytes(algorithm.salt)];
  const length = bits == null ? NaN : integer(bits, 'length') / 8;
  if (!Number.isInteger(length)) fail('OperationError', 'invalid length: expected a multiple of 8');
  if (name === 'HKDF') return buffer(call(() => hkdf(hash, material, salt, bytes(algorithm.info), length)));
  return buffer(call(() => pbkdf2(hash, material, salt, integer(algorithm.iterations, 'iterations'), length)));
}

function parseJwk(data) {
  try {
    return JSON.parse(new TextDecoder().decode(data));
  } catch {
    return fail('DataError', 'invalid JWK: expected JSON');
  }
}
