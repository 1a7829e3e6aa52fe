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

/** `form` is one of OpenSSL's POINT_CONVERSION constants, which are the first byte of a point with an even y. */
export function encodePoint({ publicKey }, form = UNCOMPRESSED) {
  const point = Buffer.from(publicKey);
  if (form === UNCOMPRESSED) return point;
  point[0] = form + (point.at(-1) & 1);
  return form < UNCOMPRESSED ? point.subarray(0, (point.length + 1) / 2) : point;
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

export function jwkMember(jwk, name) {
  if (typeof jwk[name] !== 'string') {
    throw codedError(TypeError, 'ERR_CRYPTO_INVALID_JWK', `Invalid JWK: expected a string in ${name}`);
  }
  return new Uint8Array(Buffer.from(jwk[name], 'base64url'));
}

/** Decodes an RSA or EC key. Node.js decodes OKP keys itself. */
export function decodeJwk(jwk, curveName) {
  // Some issuers add leading zeros, and others omit them.
  const number = (name) => {
    const bytes = jwkMember(jwk, name);
    return bytes.subarray(bytes.findIndex(Boolean));
  };
  const isPrivate = jwk.d !== undefined;
  if (jwk.kty === 'RSA') {
    const names = isPrivate ? ['e', ...RSA_PRIVATE] : ['e'];
    const numbers = Object.fromEntries(names.map((name) => [name, number(name)]));
    if (isPrivate && numbers.d.length === 0)
      throw codedError(TypeError, 'ERR_CRYPTO_INVALID_JWK', 'Invalid JWK RSA key');
    return complete('rsa', { publicKey: number('n'), ...numbers }, 'ERR_CRYPTO_INVALID_JWK');
  }

  const kind = curveNamed(curveName);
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
  if (!CURVES[kind])
    return { crv: kind === 'x25519' ? 'X25519' : 'Ed25519', ...secrets, x: encode(publicKey), kty: 'OKP' };

  const { crv, bytes } = CURVES[kind];
  return {
    kty: 'EC',
    x: encode(publicKey.subarray(1, 1 + bytes)),
    y: encode(publicKey.subarray(1 + bytes)),
    crv,
    ...secrets,
  };
}
