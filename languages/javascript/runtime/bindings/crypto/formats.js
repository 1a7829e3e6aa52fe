// Converts the host's `key` record from and to PEM, DER and JSON Web Keys.
import { codedError, unsupported } from '../../errors.js';
import { concatBytes } from '../../text.js';
import { Buffer, NO_BYTES, bytesOf, call, toBuffer } from './support.js';

/** The curves, with their names in JSON Web Keys and in OpenSSL. */
export const CURVES = {
  p256: { crv: 'P-256', name: 'prime256v1', bytes: 32 },
  p384: { crv: 'P-384', name: 'secp384r1', bytes: 48 },
  p521: { crv: 'P-521', name: 'secp521r1', bytes: 66 },
};
const PUBLIC_LABELS = { spki: 'PUBLIC KEY', 'pkcs1-public': 'RSA PUBLIC KEY', certificate: 'CERTIFICATE' };
const PRIVATE_LABELS = { pkcs8: 'PRIVATE KEY', 'pkcs1-private': 'RSA PRIVATE KEY', sec1: 'EC PRIVATE KEY' };
const LABELS = { ...PUBLIC_LABELS, ...PRIVATE_LABELS };
const RSA_PRIVATE = ['d', 'p', 'q', 'dp', 'dq', 'qi'];
const NO_SECRETS = Object.fromEntries(RSA_PRIVATE.map((name) => [name, NO_BYTES]));
const UNCOMPRESSED = 4;
/** The kinds of key that have no parameters, with their names in JSON Web Keys. */
export const NAMED_KINDS = { __proto__: null, ed25519: 'Ed25519', x25519: 'X25519' };
/** The other kinds without parameters that Node.js has. */
const UNSUPPORTED_KINDS = /^(ed448$|x448$|ml-dsa-|ml-kem-|slh-dsa-)/;

export const publicPart = (key) => ({ ...key, ...NO_SECRETS });

/** Validates the numbers of a key, and computes a missing public key. */
export function complete(kind, numbers, code) {
  return call(
    ({ completeKey }) => completeKey({ kind, publicKey: NO_BYTES, e: NO_BYTES, ...NO_SECRETS, ...numbers }),
    code,
  );
}

export function curveNamed(name) {
  const kind = Object.keys(CURVES).find((kind) => CURVES[kind].name === name || CURVES[kind].crv === name);
  if (!kind) throw codedError(TypeError, 'ERR_CRYPTO_INVALID_CURVE', `Invalid or unsupported EC curve name: ${name}`);
  return kind;
}

/** Returns whether the host has a kind of key without parameters. Throws if only Node.js has it. */
export function isNamedKind(kind) {
  if (UNSUPPORTED_KINDS.test(kind)) throw unsupported(`The key type ${kind}`);
  return kind in NAMED_KINDS;
}

export function incompatibleFormat() {
  const message = 'The selected key encoding is incompatible with the key type';
  return codedError(Error, 'ERR_CRYPTO_INCOMPATIBLE_KEY_OPTIONS', message);
}

/**
 * `form` is one of OpenSSL's POINT_CONVERSION constants, which are the first byte of a point with an even y. The result
 * is not from the pool of buffers, because Web Crypto returns its whole ArrayBuffer.
 */
export function encodePoint({ publicKey }, form = UNCOMPRESSED) {
  const point = publicKey.slice(0, form < UNCOMPRESSED ? (publicKey.length + 1) / 2 : undefined);
  if (form !== UNCOMPRESSED) point[0] = form + (publicKey.at(-1) & 1);
  return toBuffer(point);
}

export function decodeRaw(data, format, type, curveName) {
  const kind = type === 'ec' ? curveNamed(curveName) : type;
  const hasRawForm = type === 'ec' || isNamedKind(type);
  if (!hasRawForm && !['dh', 'dsa', 'rsa', 'rsa-pss'].includes(type)) {
    throw codedError(TypeError, 'ERR_INVALID_ARG_VALUE', `Invalid asymmetricKeyType: ${type}`);
  }
  if (!hasRawForm || format === 'raw-seed') throw incompatibleFormat();

  if (format === 'raw-public') return complete(kind, { publicKey: data }, 'ERR_INVALID_ARG_VALUE');
  if (type === 'ec' && data.byteLength !== CURVES[kind].bytes) {
    throw codedError(TypeError, 'ERR_INVALID_ARG_VALUE', 'Invalid key data');
  }
  return complete(kind, { d: data }, 'ERR_INVALID_ARG_VALUE');
}

/** Returns a public or a private key, unless `needsPrivate` is set. */
export function decodeKey(data, format, type, passphrase, needsPrivate) {
  const decode = (hostFormat, der) => call((host) => host.decodeKey(hostFormat, der), 'ERR_OSSL_UNSUPPORTED');
  if (format === 'der') {
    try {
      return decode(type === 'pkcs1' ? 'pkcs1-private' : type, data);
    } catch (error) {
      if (type === 'pkcs1' && !needsPrivate) return decode('pkcs1-public', data);
      throw passphrase ? unsupported('An encrypted private key') : error;
    }
  }

  const text = toBuffer(bytesOf(data), 'latin1');
  for (const [hostFormat, label] of Object.entries(needsPrivate ? PRIVATE_LABELS : LABELS)) {
    const der = decodePem(text, label);
    if (der) return decode(hostFormat, der);
  }
  if (text.includes('-----BEGIN ENCRYPTED PRIVATE KEY-----')) throw unsupported('An encrypted private key');
  throw codedError(
    Error,
    'ERR_OSSL_UNSUPPORTED',
    `invalid key: expected a PEM-encoded ${needsPrivate ? 'private ' : ''}key`,
  );
}

export function encodeKey(key, format, type) {
  const hostFormat = type === 'pkcs1' ? `pkcs1-${key.d.length ? 'private' : 'public'}` : type;
  const der = toBuffer(call((host) => host.encodeKey(hostFormat, key)));
  return format === 'der' ? der : encodePem(der, LABELS[hostFormat]);
}

/** Returns the content of the first block with this label. */
export function decodePem(text, label) {
  const header = `-----BEGIN ${label}-----`;
  const start = text.indexOf(header);
  const end = text.indexOf(`-----END ${label}-----`, start);
  if (start < 0 || end < 0) return undefined;
  const content = text.slice(start + header.length, end);
  if (content.includes('Proc-Type:')) throw unsupported('An encrypted private key');
  return Buffer.from(content, 'base64');
}

export function encodePem(der, label) {
  return `-----BEGIN ${label}-----\n${der.toString('base64').replace(/.{1,64}/g, '$&\n')}-----END ${label}-----\n`;
}

const invalidJwk = (message) => codedError(TypeError, 'ERR_CRYPTO_INVALID_JWK', message);

export function jwkMember(jwk, name) {
  if (typeof jwk[name] !== 'string') throw invalidJwk(`Invalid JWK: expected a string in ${name}`);
  return new Uint8Array(Buffer.from(jwk[name], 'base64url'));
}

export function decodeJwk(jwk, needsPrivate) {
  // Some issuers add leading zeros, and others omit them.
  const number = (name) => {
    const bytes = jwkMember(jwk, name);
    return bytes.subarray(bytes.findIndex(Boolean));
  };
  const isPrivate = jwk.d !== undefined;
  if (jwk.kty === 'AKP') throw unsupported('A post-quantum key');
  if (!['EC', 'OKP', 'RSA'].includes(jwk.kty)) throw invalidJwk(`${jwk.kty} is not a supported JWK key type`);
  if (needsPrivate && !isPrivate) throw invalidJwk('JWK does not contain private key material');

  if (jwk.kty === 'OKP') {
    const kind = String(jwk.crv).toLowerCase();
    if (!isNamedKind(kind) || NAMED_KINDS[kind] !== jwk.crv) throw invalidJwk('Invalid JWK OKP key');
    const d = isPrivate ? jwkMember(jwk, 'd') : NO_BYTES;
    if (isPrivate && d.length === 0) throw invalidJwk('Invalid JWK OKP key');
    return complete(kind, { publicKey: jwkMember(jwk, 'x'), d }, 'ERR_CRYPTO_INVALID_JWK');
  }

  if (jwk.kty === 'RSA') {
    const names = isPrivate ? ['e', ...RSA_PRIVATE] : ['e'];
    const numbers = Object.fromEntries(names.map((name) => [name, number(name)]));
    if (isPrivate && numbers.d.length === 0) throw invalidJwk('Invalid JWK RSA key');
    return complete('rsa', { publicKey: number('n'), ...numbers }, 'ERR_CRYPTO_INVALID_JWK');
  }

  const kind = curveNamed(jwk.crv);
  const padded = (name) => {
    const bytes = number(name);
    return concatBytes([new Uint8Array(Math.max(CURVES[kind].bytes - bytes.length, 0)), bytes]);
  };
  const publicKey = concatBytes([[UNCOMPRESSED], padded('x'), padded('y')]);
  return complete(kind, { publicKey, d: isPrivate ? padded('d') : NO_BYTES }, 'ERR_CRYPTO_INVALID_JWK');
}

export function encodeJwk(key) {
  const { kind, publicKey } = key;
  const encode = (bytes) => toBuffer(bytes, 'base64url');
  const secrets = Object.fromEntries(
    RSA_PRIVATE.filter((name) => key[name].length).map((name) => [name, encode(key[name])]),
  );
  if (kind === 'rsa') return { kty: 'RSA', n: encode(publicKey), e: encode(key.e), ...secrets };
  if (!CURVES[kind]) return { crv: NAMED_KINDS[kind], ...secrets, x: encode(publicKey), kty: 'OKP' };

  const { crv, bytes } = CURVES[kind];
  return {
    kty: 'EC',
    x: encode(publicKey.subarray(1, 1 + bytes)),
    y: encode(publicKey.subarray(1 + bytes)),
    crv,
    ...secrets,
  };
}
