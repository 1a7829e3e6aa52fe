// Symmetric ciphers, and RSA encryption.
import { codedError, rejects, unsupported } from '../../errors.js';
import { concatBytes } from '../../text.js';
import { commonHashNamed, hashNamed } from './hashes.js';
import { KEY_ARGUMENTS, keyOf, secretOf } from './keys.js';
import { Buffer, NO_BYTES, bytesOf, call, copyOf, inParts, job, toBuffer } from './support.js';

const BLOCK_BYTES = 16;
const TAG_BYTES = 16;
const TAG_LENGTHS = [4, 8, 12, 13, 14, 15, 16];
const RSA_PKCS1_OAEP_PADDING = 4;
/** The only IV that the host's key wrap supports: the default of RFC 3394. */
const WRAP_IV = 'a6a6a6a6a6a6a6a6';

/** By name. Except for `hostMode`, the fields are those of `crypto.getCipherInfo`. */
const CIPHERS = new Map([
  [
    'chacha20-poly1305',
    { hostMode: 'chacha20-poly1305', mode: 'stream', name: 'chacha20-poly1305', keyLength: 32, ivLength: 12 },
  ],
]);
for (const bits of [128, 192, 256]) {
  const add = (names, hostMode, mode, sizes) => {
    for (const name of names) CIPHERS.set(name, { hostMode, mode, name: names[0], keyLength: bits / 8, ...sizes });
  };
  add([`aes-${bits}-ecb`], 'aes-ecb', 'ecb', { blockSize: 16 });
  add([`aes-${bits}-cbc`, `aes${bits}`], 'aes-cbc', 'cbc', { blockSize: 16, ivLength: 16 });
  add([`aes-${bits}-ctr`], 'aes-ctr', 'ctr', { blockSize: 1, ivLength: 16 });
  add([`id-aes${bits}-gcm`, `aes-${bits}-gcm`], 'aes-gcm', 'gcm', { blockSize: 1, ivLength: 12 });
  add([`id-aes${bits}-wrap`, `aes${bits}-wrap`], 'aes-kw', 'wrap', { blockSize: 8, ivLength: 8 });
}

const isAuthenticated = (hostMode) => hostMode === 'aes-gcm' || hostMode === 'chacha20-poly1305';
const acceptsIv = ({ mode, ivLength = 0 }, length) => (mode === 'gcm' ? length > 0 : length === ivLength);
const invalidTag = (length) =>
  codedError(TypeError, 'ERR_CRYPTO_INVALID_AUTH_TAG', `Invalid authentication tag length: ${length}`);

class CipherBase {
  /** Absent after `final`. */
  #cipher;
  #isAuthenticated;
  #tagLength;
  #tag;
  #length = 0;

  constructor(isEncrypting, name, key, ivData, tagLength) {
    const info = CIPHERS.get(name.toLowerCase());
    if (!info) throw codedError(Error, 'ERR_CRYPTO_UNKNOWN_CIPHER', `Unknown cipher: ${name}`);
    const secret = secretOf(key);
    let iv = bytesOf(ivData);
    if (!acceptsIv(info, iv.length))
      throw codedError(TypeError, 'ERR_CRYPTO_INVALID_IV', 'Invalid initialization vector');
    if (secret.length !== info.keyLength)
      throw codedError(RangeError, 'ERR_CRYPTO_INVALID_KEYLEN', 'Invalid key length');
    if (info.mode === 'wrap') {
      if (toBuffer(iv, 'hex') !== WRAP_IV) throw unsupported(`${name} with a custom IV`);
      iv = NO_BYTES;
    }

    this.#isAuthenticated = isAuthenticated(info.hostMode);
    if (this.#isAuthenticated && tagLength >= 0) {
      if (!TAG_LENGTHS.includes(tagLength)) throw invalidTag(tagLength);
      this.#tagLength = tagLength;
    } else {
      this.#tagLength = TAG_BYTES;
    }
    this.#cipher = call(({ Cipher }) => Cipher.start(info.hostMode, isEncrypting, secret, iv));
  }

  update(data, encoding) {
    if (!this.#cipher) throw codedError(Error, 'ERR_CRYPTO_INVALID_STATE', 'Trying to add data in unsupported state');
    const bytes = bytesOf(data, encoding);
    this.#length += bytes.length;
    return toBuffer(update(this.#cipher, bytes));
  }

  final() {
    const cipher = this.#cipher;
    if (!cipher) throw codedError(Error, 'ERR_CRYPTO_INVALID_STATE', 'Invalid state');
    this.#cipher = undefined;
    try {
      const last = call(() => cipher.finish(this.#tag ?? NO_BYTES));
      if (!this.#isAuthenticated) return toBuffer(last);
      this.#tag = last.slice(0, this.#tagLength);
      return Buffer.alloc(0);
    } catch {
      // Applications match these messages.
      if (this.#isAuthenticated) throw new Error('Unsupported state or unable to authenticate data');
      if (this.#length > 0 && this.#length % BLOCK_BYTES === 0)
        throw codedError(Error, 'ERR_OSSL_BAD_DECRYPT', 'bad decrypt');
      throw codedError(Error, 'ERR_OSSL_WRONG_FINAL_BLOCK_LENGTH', 'wrong final block length');
    } finally {
      cipher[Symbol.dispose]();
    }
  }

  setAutoPadding(isPadded) {
    this.#cipher?.setPadding(isPadded);
    return Boolean(this.#cipher);
  }

  setAAD(data) {
    if (!this.#cipher || !this.#isAuthenticated) return false;
    authenticate(this.#cipher, bytesOf(data));
    return true;
  }

  getAuthTag() {
    return this.#tag && toBuffer(this.#tag.slice());
  }

  setAuthTag(data) {
    if (!this.#cipher || !this.#isAuthenticated || this.#tag) return false;
    const { byteLength } = data;
    if (byteLength !== this.#tagLength) throw invalidTag(byteLength);
    this.#tag = copyOf(data);
    return true;
  }
}

function update(cipher, bytes) {
  return concatBytes(call(() => inParts(bytes, (part) => cipher.update(part))));
}

function authenticate(cipher, bytes) {
  call(() => inParts(bytes, (part) => cipher.authenticate(part)), 'ERR_CRYPTO_INVALID_STATE');
}

/** Processes a whole message as Web Crypto does: a tag follows the ciphertext. */
function processMessage(hostMode, direction, key, message, iv, tagLength, aad) {
  const isEncrypting = direction === 'encrypt';
  const hasTag = isAuthenticated(hostMode);
  const end = hasTag && !isEncrypting ? message.length - tagLength : message.length;
  if (end < 0) throw new Error('invalid ciphertext: the data is shorter than its tag');
  if (hostMode === 'aes-kw' && end === 0) throw new Error('invalid key to wrap: the data is empty');

  const cipher = call(({ Cipher }) => Cipher.start(hostMode, isEncrypting, secretOf(key), bytesOf(iv)));
  try {
    authenticate(cipher, bytesOf(aad));
    const output = update(cipher, message.subarray(0, end));
    const last = call(() => cipher.finish(message.subarray(end)));
    return concatBytes([output, hasTag ? last.subarray(0, tagLength) : last]);
  } finally {
    cipher[Symbol.dispose]();
  }
}

/** In Web Crypto, only the last `bits` of the counter block count, and they wrap around. */
function processWithCounter(direction, key, message, counter, bits) {
  const block = BigInt(`0x${toBuffer(bytesOf(counter), 'hex')}`);
  const period = 1n << BigInt(bits);
  if (Math.ceil(message.length / BLOCK_BYTES) > period)
    throw new Error('invalid AES-CTR length: the counter would repeat');

  const bytesBeforeWrap = Number(period - (block % period)) * BLOCK_BYTES;
  const first = processMessage('aes-ctr', direction, key, message.subarray(0, bytesBeforeWrap), counter);
  if (message.length <= bytesBeforeWrap) return first;
  const wrapped = Buffer.from((block - (block % period)).toString(16).padStart(2 * BLOCK_BYTES, '0'), 'hex');
  return concatBytes([first, processMessage('aes-ctr', direction, key, message.subarray(bytesBeforeWrap), wrapped)]);
}

function encryptOaep(key, data, hashName, label) {
  const hash = commonHashNamed(hashName, 'RSA-OAEP');
  return call(({ rsaOaepEncrypt }) => rsaOaepEncrypt(hash, key, bytesOf(label), data));
}

const aesVariants = ['CBC', 'CTR', 'GCM', 'KW'].flatMap((mode) =>
  [128, 192, 256].map((bits) => [`kKeyVariantAES_${mode}_${bits}`, `aes-${mode.toLowerCase()}`]),
);

export const ciphers = {
  CipherBase,
  ...Object.fromEntries(aesVariants),
  kWebCryptoCipherEncrypt: 'encrypt',
  kWebCryptoCipherDecrypt: 'decrypt',
  getCiphers: () => [...CIPHERS.keys()],

  getCipherInfo(name, keyLength, ivLength) {
    if (typeof name === 'number') throw unsupported('crypto.getCipherInfo with a NID');
    const { hostMode, ...info } = CIPHERS.get(name.toLowerCase()) ?? {};
    if (!hostMode || (keyLength ?? info.keyLength) !== info.keyLength) return undefined;
    if (ivLength === undefined) return info;
    return acceptsIv(info, ivLength) ? { ...info, ivLength } : undefined;
  },

  AESCipherJob: job((direction, key, data, hostMode, ...options) => () => {
    if (hostMode === 'aes-ctr') return processWithCounter(direction, key, bytesOf(data), ...options).buffer;
    return processMessage(hostMode, direction, key, bytesOf(data), ...options).buffer;
  }),
  ChaCha20Poly1305CipherJob: job((direction, key, data, iv, aad) => () => {
    return processMessage('chacha20-poly1305', direction, key, bytesOf(data), iv, TAG_BYTES, aad).buffer;
  }),
  RSACipherJob: job((direction, key, data, _variant, hashName, label) => () => {
    if (direction !== 'encrypt') throw unsupported('RSA-OAEP decryption');
    return encryptOaep(key.material, data, hashName, label).buffer;
  }),

  publicEncrypt(...values) {
    const [message, padding, hashName = 'sha1', label = NO_BYTES, maskHashName = hashName] =
      values.slice(KEY_ARGUMENTS);
    if (padding !== RSA_PKCS1_OAEP_PADDING) throw unsupported('crypto.publicEncrypt with a padding other than OAEP');
    if (hashNamed(maskHashName) !== hashNamed(hashName)) throw unsupported('An mgf1Hash other than the oaepHash');
    return toBuffer(encryptOaep(keyOf(values), message, hashName, label));
  },
  publicDecrypt: rejects('crypto.publicDecrypt'),
  privateDecrypt: rejects('crypto.privateDecrypt'),
  privateEncrypt: rejects('crypto.privateEncrypt'),
};
