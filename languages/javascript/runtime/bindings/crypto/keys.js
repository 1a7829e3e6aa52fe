// The handles of `KeyObject` and `CryptoKey`, and key generation. Keys stay in the guest's memory.
import { codedError, rejects, unsupported } from '../../errors.js';
import { cloners } from '../messaging.js';
import { CURVES, NAMED_KINDS, curveNamed, decodeJwk, decodeKey, decodeRaw, encodeJwk, encodeKey } from './formats.js';
import { encodePoint, incompatibleFormat, isNamedKind, jwkMember, publicPart } from './formats.js';
import { Buffer, bytesOf, call, copyOf, job, toBuffer } from './support.js';

/** The number of arguments with which Node.js passes an asymmetric key. */
export const KEY_ARGUMENTS = 5;
const RSA_EXPONENT = 65537;
/** The library requires numbers for these. */
const TYPES = ['secret', 'public', 'private'];

/** The library's subclass of `NativeCryptoKey`. */
let InternalCryptoKey;

export class KeyObjectHandle {
  /** `material` is the bytes of a secret key, and otherwise the host's `key` record. */
  constructor(type, material) {
    this.#set(type, material);
  }

  init(typeNumber, ...values) {
    const type = TYPES[typeNumber];
    const [data, format] = values;
    if (type !== 'secret') this.#set(type, keyOf(values, type === 'private'));
    else this.#set(type, format === 'jwk' ? jwkMember(data, 'k') : copyOf(data));
  }

  getKeyType() {
    return TYPES.indexOf(this.type);
  }

  getSymmetricKeySize() {
    return this.material.length;
  }

  getAsymmetricKeyType() {
    return CURVES[this.material.kind] ? 'ec' : this.material.kind;
  }

  keyDetail() {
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

  exportECPrivatePkcs8() {
    return this.export('der', 'pkcs8');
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
}

class NativeKeyObject {
  #handle;

  constructor(handle) {
    this.#handle = handle;
    cloners.set(this, () => new new.target(handle));
  }

  static slotsOf(key) {
    if (!(#handle in key)) throw codedError(TypeError, 'ERR_INVALID_THIS', 'Value of "this" must be of type KeyObject');
    return [key.#handle.getKeyType(), key.#handle];
  }
}

/** The library stores the properties. */
class NativeCryptoKey {
  constructor(...values) {
    cloners.set(this, () => new new.target(...values));
  }
}

export function createCryptoKey(handle, algorithm, usages, isExtractable) {
  return new InternalCryptoKey(handle, algorithm, usages, isExtractable);
}

/** Returns the host's record for the first `KEY_ARGUMENTS` of a call. */
export function keyOf([data, format, type, passphrase, curveName], needsPrivate) {
  if (data instanceof KeyObjectHandle) return data.material;
  if (format === 'store') throw unsupported('A key from a URL');
  if (format === 'jwk') return decodeJwk(data, needsPrivate);
  if (format.startsWith('raw-')) return decodeRaw(data, format, type, curveName);
  return decodeKey(data, format, type, passphrase, needsPrivate);
}

export function secretOf(key) {
  return key instanceof KeyObjectHandle ? key.material : bytesOf(key);
}

/** Returns a job class. `select` returns the `kind` and `bits` of the key, and the `rest` of the job's arguments. */
function keyPairJob(select) {
  const generate = (kind, bits) => {
    const key = call(({ generateKey }) => generateKey(kind, bits));
    return { publicKey: new KeyObjectHandle('public', key), privateKey: new KeyObjectHandle('private', key) };
  };

  function prepare(...values) {
    const { kind, bits = 0, rest } = select(...values);
    const [publicFormat, publicType, privateFormat, privateType, cipher] = rest;
    if (cipher) throw unsupported('Encrypting a private key');
    return () => {
      const { publicKey, privateKey } = generate(kind, bits);
      return [exportAs(publicKey, publicFormat, publicType), exportAs(privateKey, privateFormat, privateType)];
    };
  }

  function prepareForWebCrypto(...values) {
    const { kind, bits = 0, rest } = select(...values);
    const [algorithm, publicUsages, privateUsages, isExtractable] = rest;
    return () => {
      const { publicKey, privateKey } = generate(kind, bits);
      return {
        publicKey: createCryptoKey(publicKey, algorithm, publicUsages, true),
        privateKey: createCryptoKey(privateKey, algorithm, privateUsages, isExtractable),
      };
    };
  }

  return job(prepare, prepareForWebCrypto);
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

export const keys = {
  KeyObjectHandle,
  createNativeKeyObjectClass: (define) => define(NativeKeyObject),
  createCryptoKeyClass(define) {
    const classes = define(NativeCryptoKey);
    InternalCryptoKey = classes[1];
    return classes;
  },
  getKeyObjectSlots: NativeKeyObject.slotsOf,
  // The library recognizes its own objects. These are for those of other realms.
  isCryptoKey: () => false,
  isKeyObject: () => false,
  isKeyAlgorithmAvailable: (name) => name.toLowerCase() in NAMED_KINDS,
  getCurves: () => Object.values(CURVES).map(({ name }) => name),

  kKeyTypeSecret: TYPES.indexOf('secret'),
  kKeyTypePublic: TYPES.indexOf('public'),
  kKeyTypePrivate: TYPES.indexOf('private'),
  kKeyFormatDER: 'der',
  kKeyFormatPEM: 'pem',
  kKeyFormatJWK: 'jwk',
  kKeyFormatRawPublic: 'raw-public',
  kKeyFormatRawPrivate: 'raw-private',
  kKeyFormatRawSeed: 'raw-seed',
  kKeyFormatStore: 'store',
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

  RsaKeyPairGenJob: keyPairJob((variant, bits, exponent, ...rest) => {
    if (variant !== 'rsa') throw unsupported('The key type rsa-pss');
    if (exponent !== RSA_EXPONENT) throw unsupported(`An RSA exponent other than ${RSA_EXPONENT}`);
    return { kind: 'rsa', bits, rest };
  }),
  EcKeyPairGenJob: keyPairJob((name, parameters, ...rest) => {
    if (parameters === 'explicit') throw unsupported('An EC key with explicit parameters');
    return { kind: curveNamed(name), rest };
  }),
  NamedKeyPairGenJob: keyPairJob((name, ...rest) => {
    const kind = name.toLowerCase();
    if (isNamedKind(kind)) return { kind, rest };
    const message = `The argument 'type' must be a supported key type. Received '${name}'`;
    throw codedError(TypeError, 'ERR_INVALID_ARG_VALUE', message);
  }),
  DsaKeyPairGenJob: rejects('The key type dsa'),
  DhKeyPairGenJob: rejects('The key type dh'),
};
