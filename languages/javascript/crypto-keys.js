// `CryptoKey` and its formats. A key's material is a `Uint8Array` for secret keys, and otherwise the host's `key` record.
import { decodeKey, encodeKey, generateKey as generatePair } from 'coracle:crypto/primitives@0.1.0';

const SIGNING = ['sign', 'verify'];
const DERIVING = ['deriveKey', 'deriveBits'];
// `kty` and `alg` are as in JSON Web Keys, where a size follows `alg`. `scheme` is the host's signature scheme.
export const ALGORITHMS = {
  HMAC: { usages: SIGNING, kty: 'oct', alg: 'HS' },
  'AES-GCM': { usages: ['encrypt', 'decrypt', 'wrapKey', 'unwrapKey'], kty: 'oct' },
  HKDF: { usages: DERIVING },
  PBKDF2: { usages: DERIVING },
  'RSASSA-PKCS1-v1_5': { usages: SIGNING, kty: 'RSA', alg: 'RS', scheme: 'pkcs1' },
  'RSA-PSS': { usages: SIGNING, kty: 'RSA', alg: 'PS', scheme: 'pss' },
  ECDSA: { usages: SIGNING, kty: 'EC', scheme: 'ecdsa' },
  Ed25519: { usages: SIGNING, kty: 'OKP', scheme: 'ed25519' },
};
export const HASHES = {
  'SHA-1': { id: 'sha1', bytes: 20, blockBits: 512 },
  'SHA-256': { id: 'sha256', bytes: 32, blockBits: 512 },
  'SHA-384': { id: 'sha384', bytes: 48, blockBits: 1024 },
  'SHA-512': { id: 'sha512', bytes: 64, blockBits: 1024 },
};
const CURVES = {
  'P-256': { kind: 'p256', alg: 'ES256' },
  'P-384': { kind: 'p384', alg: 'ES384' },
  'P-521': { kind: 'p521', alg: 'ES512' },
};
const USAGES = new Set(Object.values(ALGORITHMS).flatMap(({ usages }) => usages));
const RSA_PRIVATE = ['d', 'p', 'q', 'dp', 'dq', 'qi'];
const NO_NUMBERS = Object.fromEntries(['e', ...RSA_PRIVATE].map((name) => [name, new Uint8Array()]));
const INTERNAL = Symbol();

// Returns a key's private state. The application sees only copies, so it cannot change what a key allows.
export let stateOf;

export class CryptoKey {
  #state;
  #algorithm;
  #usages;

  static {
    stateOf = (key) => {
      if (!(#state in Object(key))) throw new TypeError('invalid key: expected a CryptoKey');
      return key.#state;
    };
  }

  constructor(token, state) {
    if (token !== INTERNAL) throw new TypeError('Illegal constructor');
    this.#state = state;
  }

  get type() {
    return this.#state.type;
  }
  get extractable() {
    return this.#state.extractable;
  }
  get algorithm() {
    return (this.#algorithm ??= describe(this.#state));
  }
  get usages() {
    return (this.#usages ??= [...this.#state.usages]);
  }
  get [Symbol.toStringTag]() {
    return 'CryptoKey';
  }
}

export function generateKey(algorithm, extractable, usages) {
  const state = initialState(algorithm, extractable, usages);
  const { kty, scheme } = ALGORITHMS[state.name];
  if (!kty) fail('NotSupportedError', `${state.name} keys cannot be generated`);
  if (!scheme) return create(state, 'secret', crypto.getRandomValues(new Uint8Array(secretBits(algorithm) / 8)));
  if (kty === 'RSA' && trim(bytes(algorithm.publicExponent)).join() !== '1,0,1') {
    fail('NotSupportedError', 'unsupported publicExponent: expected 65537');
  }
  const bits = kty === 'RSA' ? integer(algorithm.modulusLength, 'modulusLength') : 0;
  const key = call(() => generatePair(state.kind, bits));
  const only = (usage) => state.usages.filter((other) => other === usage);
  const publicState = { ...state, extractable: true, usages: only('verify') };
  return {
    publicKey: create(publicState, 'public', { ...key, ...NO_NUMBERS, e: key.e }),
    privateKey: create({ ...state, usages: only('sign') }, 'private', key),
  };
}

export function importKey(format, data, algorithm, extractable, usages) {
  const state = initialState(algorithm, extractable, usages);
  const { kty, scheme } = ALGORITHMS[state.name];
  checkFormat(format, state.name);
  if (format === 'jwk') checkJwk(data, state);
  if (!scheme) {
    const secret = format === 'jwk' ? member(data, 'k') : bytes(data).slice();
    const bits = secret.length * 8;
    if (!kty && extractable) fail('SyntaxError', `${state.name} keys cannot be extractable`);
    if (state.name === 'AES-GCM') checkAesLength(bits, 'DataError');
    if (state.name === 'HMAC' && (!bits || bits !== Number(algorithm.length ?? bits))) {
      fail('DataError', 'invalid HMAC key length');
    }
    if (format === 'jwk') checkJwkAlg(data, state, secret);
    return create(state, 'secret', secret);
  }
  if (format === 'pkcs8' || format === 'spki') {
    const key = call(() => decodeKey(format, bytes(data)), 'DataError');
    if (key.kind !== state.kind) fail('DataError', `invalid key: expected ${state.kind}, found ${key.kind}`);
    return create(state, format === 'pkcs8' ? 'private' : 'public', key);
  }
  const numbers = format === 'jwk' ? numbersOfJwk(data, state) : { publicKey: bytes(data).slice() };
  const key = { kind: state.kind, ...NO_NUMBERS, ...numbers };
  // Encoding validates the key.
  call(() => encodeKey(numbers.d ? 'pkcs8' : 'spki', key), 'DataError');
  return create(state, numbers.d ? 'private' : 'public', key);
}

export function exportKey(format, key) {
  const state = stateOf(key);
  const { name, type, material } = state;
  if (!state.extractable) fail('InvalidAccessError', 'the key is not extractable');
  checkFormat(format, name);
  if (format === 'jwk') return toJwk(state);
  if ((format === 'pkcs8') !== (type === 'private')) {
    fail('InvalidAccessError', `a ${type} key cannot be exported as ${format}`);
  }
  return buffer(format === 'raw' ? (material.publicKey ?? material) : call(() => encodeKey(format, material)));
}

// The length of a secret key that is generated or derived for an algorithm.
export function secretBits(algorithm) {
  const name = nameIn(ALGORITHMS, algorithm);
  if (name === 'AES-GCM') return checkAesLength(integer(algorithm.length, 'length'), 'OperationError');
  if (name !== 'HMAC') fail('NotSupportedError', `${name} keys cannot be derived`);
  const bits = integer(algorithm.length ?? HASHES[nameIn(HASHES, algorithm.hash)].blockBits, 'length');
  if (!bits || bits % 8) fail('OperationError', 'invalid HMAC key length: expected a positive multiple of 8');
  return bits;
}

// Returns the standard spelling of an algorithm's name.
export function nameIn(table, algorithm) {
  const name = typeof algorithm === 'string' ? algorithm : algorithm?.name;
  if (name === undefined) throw new TypeError(`missing algorithm: expected ${Object.keys(table).join(', ')}`);
  if (typeof name === 'string' && Object.hasOwn(table, name)) return name;
  const names = Object.keys(table);
  const found = names.find((known) => known.toLowerCase() === String(name).toLowerCase());
  return found ?? fail('NotSupportedError', `unsupported algorithm ${name}: expected ${names.join(', ')}`);
}

// Converts the host's errors to DOMExceptions.
export function call(operation, errorName = 'OperationError') {
  try {
    return operation();
  } catch (error) {
    if (!error.payload) throw error;
    const { tag, val } = error.payload;
    return fail({ invalid: errorName, unsupported: 'NotSupportedError', limit: 'OperationError' }[tag], val);
  }
}

export function fail(name, message) {
  throw new DOMException(message, name);
}

export function bytes(data) {
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  if (data?.[Symbol.toStringTag] === 'ArrayBuffer') return new Uint8Array(data);
  throw new TypeError('invalid data: expected an ArrayBuffer, a typed array, or a DataView');
}

// Arrays from the host belong to another realm and fail `instanceof`, as do copies that `slice` returns.
export function buffer(array) {
  return new Uint8Array(array).buffer;
}

export function integer(value, name) {
  const number = Math.trunc(value);
  if (!(number >= 0 && number < 2 ** 32)) throw new TypeError(`invalid ${name}: expected an unsigned 32-bit integer`);
  return number;
}

function initialState(algorithm, extractable, usages) {
  const name = nameIn(ALGORITHMS, algorithm);
  const { kty, alg, usages: allowed } = ALGORITHMS[name];
  const requested = [...usages];
  for (const usage of requested) {
    if (!USAGES.has(usage)) throw new TypeError(`invalid key usage ${usage}`);
    if (!allowed.includes(usage)) fail('SyntaxError', `${name} keys cannot have the usage ${usage}`);
  }
  const curve = kty === 'EC' ? nameIn(CURVES, algorithm.namedCurve) : undefined;
  return {
    name,
    curve,
    hash: alg && nameIn(HASHES, algorithm.hash),
    kind: curve ? CURVES[curve].kind : { RSA: 'rsa', OKP: 'ed25519' }[kty],
    extractable: Boolean(extractable),
    usages: allowed.filter((usage) => requested.includes(usage)),
  };
}

function create(state, type, material) {
  const forbidden = { public: 'sign', private: 'verify' }[type];
  if (state.usages.includes(forbidden)) fail('SyntaxError', `a ${type} key cannot have the usage ${forbidden}`);
  if (type !== 'public' && !state.usages.length) fail('SyntaxError', `a ${type} key needs at least one usage`);
  return new CryptoKey(INTERNAL, { ...state, type, material });
}

function describe({ name, hash, curve, kind, material }) {
  const algorithm = { name };
  if (hash) algorithm.hash = { name: hash };
  if (curve) algorithm.namedCurve = curve;
  if (ALGORITHMS[name].kty === 'oct') algorithm.length = material.length * 8;
  if (kind === 'rsa') {
    algorithm.modulusLength = material.publicKey.length * 8 - (Math.clz32(material.publicKey[0]) - 24);
    algorithm.publicExponent = new Uint8Array(material.e);
  }
  return algorithm;
}

function checkFormat(format, name) {
  const { kty, scheme } = ALGORITHMS[name];
  const formats = { raw: kty !== 'RSA', jwk: kty, pkcs8: scheme, spki: scheme };
  if (!Object.hasOwn(formats, format)) throw new TypeError(`invalid key format ${format}`);
  if (!formats[format]) fail('NotSupportedError', `${name} keys do not have the format ${format}`);
}

function checkAesLength(bits, errorName) {
  if (bits === 128 || bits === 256) return bits;
  return fail(bits === 192 ? 'NotSupportedError' : errorName, 'invalid AES key length: expected 128 or 256 bits');
}

function checkJwk(jwk, { name, usages, extractable }) {
  const { kty } = ALGORITHMS[name];
  const use = name === 'AES-GCM' ? 'enc' : 'sig';
  if (typeof jwk !== 'object') throw new TypeError('invalid JWK: expected an object');
  if (jwk?.kty !== kty) invalidJwk(`expected the kty ${kty}`);
  if (usages.length && (jwk.use ?? use) !== use) invalidJwk(`expected the use ${use}`);
  if (extractable && jwk.ext === false) invalidJwk('the key is not extractable');
  const operations = [...(jwk.key_ops ?? usages)];
  if (new Set(operations).size < operations.length || !usages.every((usage) => operations.includes(usage))) {
    invalidJwk('expected each requested usage once in key_ops');
  }
}

function checkJwkAlg(jwk, state, secret) {
  const alg = jwkAlg(state, secret);
  if ((jwk.alg ?? alg) !== alg && !(alg === 'Ed25519' && jwk.alg === 'EdDSA')) invalidJwk(`expected the alg ${alg}`);
}

function jwkAlg({ name, hash, curve }, secret) {
  if (hash) return hash.replace('SHA-', ALGORITHMS[name].alg);
  if (curve) return CURVES[curve].alg;
  return name === 'AES-GCM' ? `A${secret.length * 8}GCM` : name;
}

function numbersOfJwk(jwk, state) {
  checkJwkAlg(jwk, state);
  const isPrivate = jwk.d !== undefined;
  if (state.kind === 'rsa') {
    const numbers = { publicKey: trim(member(jwk, 'n')) };
    for (const name of ['e', ...(isPrivate ? RSA_PRIVATE : [])]) numbers[name] = trim(member(jwk, name));
    return numbers;
  }
  const crv = state.curve ?? state.name;
  if (jwk.crv !== crv) invalidJwk(`expected the crv ${crv}`);
  const publicKey = state.curve ? Uint8Array.of(4, ...member(jwk, 'x'), ...member(jwk, 'y')) : member(jwk, 'x');
  return isPrivate ? { publicKey, d: member(jwk, 'd') } : { publicKey };
}

function toJwk(state) {
  const { name, curve, material } = state;
  const jwk = { kty: ALGORITHMS[name].kty, key_ops: [...state.usages], ext: true };
  if (!curve) jwk.alg = jwkAlg(state, material);
  if (state.type === 'secret') return { ...jwk, k: base64url(material) };
  const { kind, publicKey, ...numbers } = material;
  for (const [field, value] of Object.entries(numbers)) if (value.length) jwk[field] = base64url(value);
  if (kind === 'rsa') return { ...jwk, n: base64url(publicKey) };
  if (!curve) return { ...jwk, crv: name, x: base64url(publicKey) };
  const middle = (publicKey.length + 1) / 2;
  return { ...jwk, crv: curve, x: base64url(publicKey.subarray(1, middle)), y: base64url(publicKey.subarray(middle)) };
}

function member(jwk, name) {
  try {
    const text = atob(jwk[name].replaceAll('-', '+').replaceAll('_', '/'));
    const array = new Uint8Array(text.length);
    for (let i = 0; i < text.length; i++) array[i] = text.charCodeAt(i);
    return array;
  } catch {
    return invalidJwk(`expected base64url in ${name}`);
  }
}

function base64url(array) {
  return btoa(String.fromCharCode(...array))
    .replaceAll('+', '-')
    .replaceAll('/', '_')
    .replaceAll('=', '');
}

// Removes leading zeros, which some issuers of RSA keys include.
function trim(number) {
  return number.slice(number.findIndex(Boolean));
}

function invalidJwk(cause) {
  fail('DataError', `invalid JWK: ${cause}`);
}
