// What the parts of the crypto binding share: calls to the host, errors, bytes and jobs.
//
// Errors have the codes of Node.js's native code. Messages that come from OpenSSL differ.
import { asBytes } from '../../engine.js';
import { codedError } from '../../errors.js';
import { host } from '../../host.js';
import { defer } from '../../loop.js';
import { loaders } from '../builtins.js';

/** The most input that the host's hashers and ciphers accept in one call. */
const PART_BYTES = 64 * 1024;
export const NO_BYTES = new Uint8Array();

export let Buffer;

export function initialize(require) {
  ({ Buffer } = require('buffer'));
}

/** Runs `operation` with the host's interface. An error about invalid input gets `code`. */
export function call(operation, code = 'ERR_CRYPTO_OPERATION_FAILED') {
  try {
    return operation(host('coracle:crypto/primitives'));
  } catch (error) {
    if (!error.payload) throw error;
    const { tag, val } = error.payload;
    const codes = { invalid: code, unsupported: 'ERR_CRYPTO_UNSUPPORTED_OPERATION', limit: 'ERR_OUT_OF_RANGE' };
    throw codedError(tag === 'limit' ? RangeError : Error, codes[tag], val);
  }
}

/** Accepts what Node.js passes as data. An unknown encoding means UTF-8. */
export function bytesOf(data, encoding) {
  if (typeof data !== 'string') return asBytes(data ?? NO_BYTES);
  return Buffer.from(data, Buffer.isEncoding(encoding) ? encoding : 'utf8');
}

/** Copies data that is retained after the call, because the application can modify it. */
export function copyOf(data, encoding) {
  return typeof data === 'string' ? bytesOf(data, encoding) : new Uint8Array(bytesOf(data));
}

export function toBuffer(bytes, encoding) {
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  return Buffer.isEncoding(encoding) ? buffer.toString(encoding) : buffer;
}

/** Returns the results of `use` for each part of the data. */
export function inParts(bytes, use) {
  const results = [];
  for (let offset = 0; offset < bytes.length; offset += PART_BYTES) {
    results.push(use(bytes.subarray(offset, offset + PART_BYTES)));
  }
  return results;
}

/**
 * Returns a job class. `prepare` validates the constructor's arguments, and returns the function that does the work.
 * There is no thread pool, so an asynchronous job also runs at once, and only its result is deferred.
 */
export function job(prepare, prepareForWebCrypto = prepare) {
  return class {
    #mode;
    #work;

    constructor(mode, ...values) {
      this.#mode = mode;
      this.#work = (mode === 'promise' ? prepareForWebCrypto : prepare)(...values);
    }

    run() {
      let outcome;
      try {
        outcome = [undefined, this.#work()];
      } catch (error) {
        outcome = [error];
      }
      if (this.#mode === 'sync') return outcome;
      if (this.#mode === 'promise') return toPromise(...outcome);
      defer(() => this.ondone(...outcome));
    }
  };
}

function toPromise(cause, result) {
  const { promise, resolve, reject } = Promise.withResolvers();
  const message = 'The operation failed for an operation-specific reason';
  const error = cause && new loaders.perContext.DOMException(message, { name: 'OperationError', cause });
  defer(() => (error ? reject(error) : resolve(result)));
  return promise;
}
