// Hashes and HMAC.
import { codedError, unsupported } from '../../errors.js';
import { concatBytes } from '../../text.js';
import { secretOf } from './keys.js';
import { bytesOf, call, copyOf, inParts, job, toBuffer } from './support.js';

/** The host's hashes, and their lengths in bytes. */
export const HASH_BYTES = {
  md5: 16,
  sha1: 20,
  sha224: 28,
  sha256: 32,
  sha384: 48,
  sha512: 64,
  'sha512-256': 32,
  'sha3-224': 28,
  'sha3-256': 32,
  'sha3-384': 48,
  'sha3-512': 64,
};
/** Most messages are shorter than this, and need only one call to the host. */
const BUFFERED_BYTES_MAX = 4096;

/** Returns the host's name for one of OpenSSL's, such as `RSA-SHA256` or `sha-1`. */
function findHash(name) {
  if (Object.hasOwn(HASH_BYTES, name)) return name;
  const bare = name.toLowerCase().replace(/^(rsa-|ssl3-|ecdsa-with-)|withrsaencryption$/g, '');
  const normalized = bare.replace(/^sha2?-/, 'sha').replace('/', '-');
  return Object.hasOwn(HASH_BYTES, normalized) ? normalized : undefined;
}

export function hashNamed(name) {
  const hash = findHash(name);
  if (!hash) throw codedError(TypeError, 'ERR_CRYPTO_INVALID_DIGEST', `Invalid digest: ${name}`);
  return hash;
}

/** Key derivation, signatures and RSA encryption support fewer hashes. */
export function commonHashNamed(name, operation) {
  const hash = hashNamed(name);
  if (!['sha1', 'sha256', 'sha384', 'sha512'].includes(hash)) throw unsupported(`${operation} with ${hash}`);
  return hash;
}

function digestNamed(name, outputLength) {
  const hash = findHash(name);
  if (!hash) throw codedError(Error, 'ERR_OSSL_EVP_UNSUPPORTED', `Digest method ${name} is not supported`);
  if ((outputLength ?? HASH_BYTES[hash]) !== HASH_BYTES[hash]) {
    const message = `Output length ${outputLength} is invalid for ${name}, which does not support XOF`;
    throw codedError(Error, 'ERR_OSSL_EVP_NOT_XOF_OR_INVALID_LENGTH', message);
  }
  return hash;
}

class Hash {
  #algorithm;
  #secret;
  #parts = [];
  #length = 0;
  /** The host's state, which replaces `#parts` for a long message. */
  #hasher;
  #digest;

  /** `source` is a name or a hash to copy. An HMAC has none, and calls `init`. */
  constructor(source, outputLength) {
    if (typeof source === 'string') {
      this.#algorithm = digestNamed(source, outputLength);
    } else if (source) {
      this.#algorithm = digestNamed(source.#algorithm, outputLength);
      this.#parts = [...source.#parts];
      this.#length = source.#length;
      this.#hasher = call(() => source.#hasher?.copy());
    }
  }

  init(name, key) {
    this.#algorithm = hashNamed(name);
    this.#secret = copyOf(secretOf(key));
  }

  update(data, encoding) {
    if (this.#digest) return false;
    const bytes = bytesOf(data, encoding);
    this.#length += bytes.length;
    if (this.#length <= BUFFERED_BYTES_MAX) {
      this.#parts.push(typeof data === 'string' ? bytes : copyOf(bytes));
      return true;
    }
    call(({ Hasher }) => {
      this.#hasher ??= Hasher.start(this.#algorithm, this.#secret);
      for (const piece of [concatBytes(this.#parts.splice(0)), bytes]) {
        inParts(piece, (part) => this.#hasher.update(part));
      }
    });
    return true;
  }

  /** A stream calls this, and the application can call it again. */
  digest(encoding) {
    this.#digest ??= call(
      ({ digest }) => this.#hasher?.digest() ?? digest(this.#algorithm, this.#secret, concatBytes(this.#parts)),
    );
    this.#hasher?.[Symbol.dispose]();
    return toBuffer(this.#digest.slice(), encoding);
  }
}

export const hashes = {
  Hash,
  Hmac: Hash,
  getCachedAliases: () => Object.create(null),
  getHashes: () => [...Object.keys(HASH_BYTES), 'RSA-SHA1', 'RSA-SHA256', 'RSA-SHA384', 'RSA-SHA512'],

  oneShotDigest(name, _id, _cache, data, encoding, _encodingId, outputLength) {
    const hash = new Hash(name, outputLength);
    hash.update(data);
    return hash.digest(encoding);
  },

  HashJob: job((name, data) => {
    const hash = digestNamed(name);
    return () => call(({ digest }) => digest(hash, undefined, data)).buffer;
  }),

  HmacJob: job((mode, name, key, data, signature) => () => {
    const hmac = call(({ digest }) => digest(hashNamed(name), secretOf(key), data));
    return mode === 'sign' ? hmac.buffer : call(({ equal }) => equal(hmac, signature));
  }),
};
