// The handles of `KeyObject` and `CryptoKey`, and key generation. Keys stay in the guest's memory.
import { codedError, rejects, unsupported } from '../../errors.js';
import {
  CURVES,
  complete,
  curveNamed,
  decodeJwk,
  decodeKey,
  encodeJwk,
  encodeKey,
  encodePoint,
  jwkMember,
  publicPart,
} from './formats.js';
import { Buffer, bytesOf, call, copyOf, job, toBuffer } from './support.js';

const RSA_EXPONENT = 65537;

export class KeyObjectHandle {
  /** `material` is the bytes of a secret key, and otherwise the host's `key` record. */
  constructor(type, material) {
    this.#set(type, material);
  }

  init(type, data, format, encoding, passphrase) {
    this.#set(type, type === 'secret' ? copyOf(data) : keyOf(data, format, encoding, passphrase, type === 'private'));
  }

  initJwk(jwk, curveName) {
    if (jwk.kty === 'oct') this.#set('secret', jwkMember(jwk, 'k'));
    else this.#set(jwk.d === undefined ? 'public' : 'private', decodeJwk(jwk, curveName));
    return this.type;
  }

  initECRaw(name, data) {
    return this.#initRaw(curveNamed(name), data, 'public');
  }

  initECPrivateRaw(name, data) {
    const kind = curveNamed(name);
    return data.byteLength === CURVES[kind].bytes && this.#initRaw(kind, data, 'private');
  }

  initEDRaw(name, data, type) {
    const kind = name.toLowerCase();
    if (kind !== 'ed25519' && kind !== 'x25519') throw unsupported(`An ${name} key`);
    return this.#initRaw(kind, data, type);
  }

  initPqcRaw(name) {
    throw unsupported(`An ${name} key`);
  }

  getSymmetricKeySize() {
    return this.material.length;
  }

  getAsymmetricKeyType() {
    return CURVES[this.material.kind] ? 'ec' : this.material.kind;
  }

  keyDetail() {
    if (this.type === 'secret') return { length: this.material.length * 8 };
    const { kind, publicKey, e } = this.material;
    if (kind !== 'rsa') return { namedCurve: CURVES[kind]?.name };
    return { modulusLength: publicKey.length * 8 - (Math.clz32(publicKey[0]) - 24), publicExponent: e.slice().buffer };
  }

  /** The host validated the key when it was imported. */
  checkEcKeyData() {
    return true;
  }

  equals(other) {
    const identity = ({ type, material }) =>
      type === 'secret' ? material : Buffer.concat([Buffer.from(material.kind), material.publicKey, material.e]);
    return call(({ equal }) => equal(identity(this), identity(other)));
  }

  export(format, type, cipher) {
    if (this.type === 'secret') return toBuffer(copyOf(this.material));
    if (cipher) throw unsupported('Encrypting a private key');
    return encodeKey(this.material, format, type);
  }

  exportJwk(target) {
    const isSecret = this.type === 'secret';
    return Object.assign(
      target,
      isSecret ? { kty: 'oct', k: toBuffer(this.material, 'base64url') } : encodeJwk(this.material),
    );
  }

  exportECPublicRaw(form) {
    return encodePoint(this.material, form);
  }

  exportECPrivateRaw() {
    return this.rawPrivateKey();
  }

  rawPublicKey() {
    if (this.material.kind === 'rsa') throw incompatibleFormat();
    return toBuffer(this.material.publicKey.slice());
  }

  rawPrivateKey() {
    if (this.material.kind === 'rsa') throw incompatibleFormat();
    return toBuffer(this.material.d.slice());
  }

  rawSeed() {
    throw incompatibleFormat();
  }

  /** The properties are not enumerable, so that logging a key does not print it. */
  #set(type, material) {
    Object.defineProperties(this, {
      type: { value: type, configurable: true },
      material: { value: type === 'public' ? publicPart(material) : material, configurable: true },
    });
  }

  /** Returns whether the key is valid. */
  #initRaw(kind, data, type) {
    try {
      this.#set(type, complete(kind, { [type === 'public' ? 'publicKey' : 'd']: data }));
      return true;
    } catch (error) {
      if (error.code === 'ERR_CRYPTO_OPERATION_FAILED') return false;
      throw error;
    }
  }
}

/** Returns the host's record for the four arguments with which Node.js passes an asymmetric key. */
export function keyOf(data, format, type, passphrase, needsPrivate) {
  return data instanceof KeyObjectHandle ? data.material : decodeKey(data, format, type, passphrase, needsPrivate);
}

export function secretOf(key) {
  return key instanceof KeyObjectHandle ? key.material : bytesOf(key);
}

function incompatibleFormat() {
  return codedError(
    Error,
    'ERR_CRYPTO_INCOMPATIBLE_KEY_OPTIONS',
    'The selected key encoding is not compatible with the key type',
  );
}

function generatePair(kind, bits, [publicFormat, publicType, privateFormat, privateType, cipher]) {
  if (cipher) throw unsupported('Encrypting a private key');
  return () => {
    const key = call(({ generateKey }) => generateKey(kind, bits));
    return [
      exportAs(new KeyObjectHandle('public', key), publicFormat, publicType),
      exportAs(new KeyObjectHandle('private', key), privateFormat, privateType),
    ];
  };
}

function exportAs(handle, format, type) {
  switch (format) {
    case undefined:
      return handle;
    case 'jwk':
      return handle.exportJwk({});
    case 'raw-public':
      return CURVES[handle.material.kind] ? handle.exportECPublicRaw(type) : handle.rawPublicKey();
    case 'raw-private':
      return handle.rawPrivateKey();
    case 'raw-seed':
      return handle.rawSeed();
    default:
      return handle.export(format, type);
  }
}

const KeyExportJob = job((format, handle) => () => {
  return (format === 'raw' ? handle.rawPublicKey() : handle.export('der', format)).buffer;
});

export const keys = {
  KeyObjectHandle,
  createNativeKeyObjectClass: (define) => define(class NativeKeyObject {}),
  getCurves: () => Object.values(CURVES).map(({ name }) => name),

  kKeyTypeSecret: 'secret',
  kKeyTypePublic: 'public',
  kKeyTypePrivate: 'private',
  kKeyFormatDER: 'der',
  kKeyFormatPEM: 'pem',
  kKeyFormatJWK: 'jwk',
  kKeyFormatRawPublic: 'raw-public',
  kKeyFormatRawPrivate: 'raw-private',
  kKeyFormatRawSeed: 'raw-seed',
  kKeyEncodingPKCS1: 'pkcs1',
  kKeyEncodingPKCS8: 'pkcs8',
  kKeyEncodingSPKI: 'spki',
  kKeyEncodingSEC1: 'sec1',
  kWebCryptoKeyFormatRaw: 'raw',
  kWebCryptoKeyFormatPKCS8: 'pkcs8',
  kWebCryptoKeyFormatSPKI: 'spki',
  kKeyVariantRSA_SSA_PKCS1_v1_5: 'rsa',
  kKeyVariantRSA_PSS: 'rsa-pss',
  OPENSSL_EC_NAMED_CURVE: 'named',
  OPENSSL_EC_EXPLICIT_CURVE: 'explicit',
  EVP_PKEY_ED25519: 'ed25519',
  EVP_PKEY_X25519: 'x25519',

  ECKeyExportJob: KeyExportJob,
  RSAKeyExportJob: KeyExportJob,

  RsaKeyPairGenJob: job((variant, bits, exponent, ...encodings) => {
    if (variant !== 'rsa') throw unsupported('The key type rsa-pss');
    if (exponent !== RSA_EXPONENT) throw unsupported(`An RSA exponent other than ${RSA_EXPONENT}`);
    return generatePair('rsa', bits, encodings);
  }),
  EcKeyPairGenJob: job((name, parameters, ...encodings) => {
    if (parameters !== 'named') throw unsupported('An EC key with explicit parameters');
    return generatePair(curveNamed(name), 0, encodings);
  }),
  NidKeyPairGenJob: job((kind, ...encodings) => generatePair(kind, 0, encodings)),
  DsaKeyPairGenJob: rejects('The key type dsa'),
  DhKeyPairGenJob: rejects('The key type dh'),
};
