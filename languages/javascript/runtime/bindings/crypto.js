// The native half of `node:crypto` and Web Crypto, on `coracle:crypto`.
//
// Node.js only passes the binding's constants back to it, so they are the host's names instead of numbers.
import { unsupported } from '../errors.js';
import { agreement } from './crypto/agreement.js';
import { parseX509 } from './crypto/certificates.js';
import { ciphers } from './crypto/ciphers.js';
import { derivation } from './crypto/derivation.js';
import { hashes } from './crypto/hashes.js';
import { keys } from './crypto/keys.js';
import { random } from './crypto/random.js';
import { signatures } from './crypto/signatures.js';
import { call, failure, initialize, missing } from './crypto/support.js';
import { secureContextBinding } from './tls/context.js';

export default ({ require }) => {
  initialize(require);
  const { isAnyArrayBuffer } = require('internal/util/types');

  return {
    ...secureContextBinding,
    ...agreement,
    ...ciphers,
    ...derivation(require),
    ...hashes,
    ...keys,
    ...random,
    ...signatures,
    parseX509,
    kCryptoJobAsync: 'async',
    kCryptoJobSync: 'sync',

    timingSafeEqual(buf1, buf2) {
      for (const [name, value] of Object.entries({ buf1, buf2 })) {
        if (ArrayBuffer.isView(value) || isAnyArrayBuffer(value)) continue;
        const message = `The "${name}" argument must be an instance of ArrayBuffer, Buffer, TypedArray, or DataView.`;
        throw failure(TypeError, 'ERR_INVALID_ARG_TYPE', message);
      }
      if (buf1.byteLength !== buf2.byteLength) {
        throw failure(
          RangeError,
          'ERR_CRYPTO_TIMING_SAFE_EQUAL_LENGTH',
          'Input buffers must have the same byte length',
        );
      }
      return call(({ equal }) => equal(buf1, buf2));
    },

    getFipsCrypto: () => 0,
    setFipsCrypto(isEnabled) {
      if (isEnabled) throw unsupported('FIPS mode');
    },
    // There is no secure heap, as in Node.js by default.
    secureHeapUsed: () => undefined,

    RandomPrimeJob: missing('crypto.generatePrime'),
    CheckPrimeJob: missing('crypto.checkPrime'),
    certExportChallenge: missing('crypto.Certificate'),
    certExportPublicKey: missing('crypto.Certificate'),
    certVerifySpkac: missing('crypto.Certificate'),
  };
};
