// ECDH and X25519.
import { codedError, rejects } from '../../errors.js';
import { complete, curveNamed, encodePoint } from './formats.js';
import { KEY_ARGUMENTS, keyOf } from './keys.js';
import { bytesOf, call, job, toBuffer } from './support.js';

class ECDH {
  #kind;
  #key;

  constructor(name) {
    this.#kind = curveNamed(name);
  }

  generateKeys() {
    this.#key = call(({ generateKey }) => generateKey(this.#kind, 0));
  }

  setPrivateKey(data) {
    this.#key = complete(this.#kind, { d: data }, 'ERR_CRYPTO_INVALID_KEYTYPE');
  }

  /** A public key that does not belong to the private key is rejected at once. */
  setPublicKey(data) {
    this.#key = complete(this.#kind, { ...this.#key, publicKey: data }, 'ERR_CRYPTO_INVALID_KEYPAIR');
  }

  getPrivateKey() {
    if (!this.#key?.d.length) throw codedError(Error, 'ERR_CRYPTO_OPERATION_FAILED', 'Failed to get ECDH private key');
    return toBuffer(this.#key.d.slice());
  }

  getPublicKey(form) {
    if (!this.#key) throw codedError(Error, 'ERR_CRYPTO_OPERATION_FAILED', 'Failed to get ECDH public key');
    return encodePoint(this.#key, form);
  }

  computeSecret(point) {
    if (!this.#key?.d.length) throw codedError(RangeError, 'ERR_CRYPTO_INVALID_KEYPAIR', 'Invalid key pair');
    const peer = complete(this.#kind, { publicKey: point }, 'ERR_CRYPTO_ECDH_INVALID_PUBLIC_KEY');
    return toBuffer(call(({ agree }) => agree(this.#key, peer)));
  }
}

export const agreement = {
  ECDH,
  ECDHConvertKey: (point, name, form) => encodePoint(complete(curveNamed(name), { publicKey: bytesOf(point) }), form),
  DHBitsJob: job((...values) => {
    const peer = keyOf(values.slice(0, KEY_ARGUMENTS));
    const own = keyOf(values.slice(KEY_ARGUMENTS), true);
    return () => call(({ agree }) => agree(own, peer)).buffer;
  }),
  DiffieHellman: rejects('crypto.createDiffieHellman'),
  DiffieHellmanGroup: rejects('crypto.createDiffieHellmanGroup'),
};
