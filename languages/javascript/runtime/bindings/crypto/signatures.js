// Signatures. The host needs the whole message, so `Sign` and `Verify` collect it.
import { codedError, unsupported } from '../../errors.js';
import { concatBytes } from '../../text.js';
import { HASH_BYTES, commonHashNamed } from './hashes.js';
import { KEY_ARGUMENTS, keyOf } from './keys.js';
import { call, copyOf, job, toBuffer } from './support.js';

const RSA_PKCS1_PADDING = 1;
const RSA_PKCS1_PSS_PADDING = 6;
const RSA_PSS_SALTLEN_DIGEST = -1;

/** Returns the host's scheme and hash. */
function selectScheme({ kind }, hashName, padding, saltLength, ecdsaScheme) {
  if (kind === 'x25519') {
    throw codedError(
      Error,
      'ERR_OSSL_EVP_OPERATION_NOT_SUPPORTED_FOR_THIS_KEYTYPE',
      'invalid key: X25519 keys do not sign',
    );
  }
  if (kind === 'ed25519') {
    if (hashName) throw codedError(Error, 'ERR_CRYPTO_UNSUPPORTED_OPERATION', 'Unsupported crypto operation');
    return ['ed25519', 'sha512'];
  }

  const hash = commonHashNamed(hashName ?? 'sha256', 'A signature');
  if (kind !== 'rsa') return [ecdsaScheme, hash];
  if ((padding ?? RSA_PKCS1_PADDING) === RSA_PKCS1_PADDING) return ['pkcs1', hash];
  if (padding !== RSA_PKCS1_PSS_PADDING) throw unsupported(`A signature with the RSA padding ${padding}`);
  if (saltLength !== RSA_PSS_SALTLEN_DIGEST && saltLength !== HASH_BYTES[hash]) {
    throw unsupported('RSA-PSS with a saltLength other than the length of the digest');
  }
  return ['pss', hash];
}

class Signer {
  #hash;
  #parts = [];

  init(name) {
    this.#hash = commonHashNamed(name, 'A signature');
  }

  update(data, encoding) {
    this.#openParts().push(copyOf(data, encoding));
  }

  sign(...values) {
    const key = keyOf(values, true);
    const scheme = selectScheme(key, this.#hash, ...values.slice(KEY_ARGUMENTS));
    return toBuffer(call(({ sign }) => sign(...scheme, key, this.#finish())));
  }

  verify(...values) {
    const key = keyOf(values);
    const [signature, ...options] = values.slice(KEY_ARGUMENTS);
    const scheme = selectScheme(key, this.#hash, ...options);
    return call(({ verify }) => verify(...scheme, key, this.#finish(), signature));
  }

  #finish() {
    const message = concatBytes(this.#openParts());
    this.#parts = undefined;
    return message;
  }

  #openParts() {
    if (!this.#parts) throw codedError(Error, 'ERR_CRYPTO_INVALID_STATE', 'Not initialised');
    return this.#parts;
  }
}

export const signatures = {
  Sign: Signer,
  Verify: Signer,
  RSA_PKCS1_PSS_PADDING,
  kSigEncDER: 'ecdsa-der',
  kSigEncP1363: 'ecdsa',
  kSignJobModeSign: 'sign',
  kSignJobModeVerify: 'verify',

  SignJob: job((mode, ...values) => {
    const [message, hashName, saltLength, padding, ecdsaScheme, context, signature] = values.slice(KEY_ARGUMENTS);
    if (context?.byteLength) throw unsupported('A signature with a context');
    const key = keyOf(values, mode === 'sign');
    return () => {
      const scheme = selectScheme(key, hashName, padding, saltLength, ecdsaScheme);
      if (mode === 'sign') return call(({ sign }) => sign(...scheme, key, message)).buffer;
      return call(({ verify }) => verify(...scheme, key, message, signature));
    };
  }),
};
