// The native half of `node:crypto` and Web Crypto, on `coracle:crypto`.
//
// Node.js only passes the binding's constants back to it, so they are the host's names instead of numbers.
import { codedError, rejects, unsupported } from '../errors.js';
import { agreement } from './crypto/agreement.js';
import { certificates } from './crypto/certificates.js';
import { ciphers } from './crypto/ciphers.js';
import { derivation } from './crypto/derivation.js';
import { hashes } from './crypto/hashes.js';
import { keys } from './crypto/keys.js';
import { random } from './crypto/random.js';
import { signatures } from './crypto/signatures.js';
import { call, initialize } from './crypto/support.js';
import { secureContextBinding } from './tls/context.js';

/** Node.js checks for these, and rejects the algorithms that they stand for if they are undefined. */
const ABSENT = /^(kKeyVariantAES_OCB|KEM|KmacJob|setEngine)/;

export default ({ require, binding }) => {
  initialize(require);
  const absent = Object.keys(binding).filter((name) => ABSENT.test(name));
  const { isAnyArrayBuffer } = require('internal/util/types');

  return {
    ...Object.fromEntries(absent.map((name) => [name, undefined])),
    ...secureContextBinding,
    ...agreement,
    ...certificates,
    ...ciphers,
    ...derivation,
    ...hashes,
    ...keys,
    ...random,
    ...signatures,
    kCryptoJobAsync: 'async',
    kCryptoJobSync: 'sync',
    kCryptoJobWebCrypto: 'promise',

    timingSafeEqual(buf1, buf2) {
      for (const [name, value] of Object.entries({ buf1, buf2 })) {
        if (ArrayBuffer.isView(value) || isAnyArrayBuffer(value)) continue;
        const message = `The "${name}" argument must be an instance of ArrayBuffer, Buffer, TypedArray, or DataView.`;
        throw codedError(TypeError, 'ERR_INVALID_ARG_TYPE', message);
      }
      if (buf1.byteLength !== buf2.byteLength) {
        throw codedError(
          RangeError,
          'ERR_CRYPTO_TIMING_SAFE_EQUAL_LENGTH',
          'Input buffers must have the same byte length',
        );
      }
      return call(({ equal }) => equal(buf1, buf2));
    },

    getFipsCrypto: () => 0,
    getFipsCryptoGeneration: () => 0,
    setFipsCrypto(isEnabled) {
      if (isEnabled) throw unsupported('FIPS mode');
    },
    // There is no secure heap, as in Node.js by default.
    secureHeapUsed: () => undefined,

    getCachedMacAliases: () => Object.create(null),
    getMacs: () => [],
    Mac: rejects('crypto.createMac'),
    parsePKCS12: rejects('crypto.parsePKCS12'),
    KangarooTwelveJob: rejects('KangarooTwelve'),
    TurboShakeJob: rejects('TurboSHAKE'),
    RandomPrimeJob: rejects('crypto.generatePrime'),
    CheckPrimeJob: rejects('crypto.checkPrime'),
    certExportChallenge: rejects('crypto.Certificate'),
    certExportPublicKey: rejects('crypto.Certificate'),
    certVerifySpkac: rejects('crypto.Certificate'),
  };
};
