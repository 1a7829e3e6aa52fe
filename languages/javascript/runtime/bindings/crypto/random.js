// Random bytes and secret keys.
import { asBytes } from '../../engine.js';
import { host } from '../../host.js';
import { KeyObjectHandle } from './keys.js';
import { inParts, job } from './support.js';

function fill(bytes) {
  inParts(bytes, (part) => part.set(host('wasi:random/random').getRandomBytes(BigInt(part.length))));
}

export const random = {
  secureBuffer: (length) => new Uint8Array(length),

  RandomBytesJob: job((target, offset, length) => () => fill(asBytes(target).subarray(offset, offset + length))),

  SecretKeyGenJob: job((bits) => () => {
    const secret = new Uint8Array(bits >>> 3);
    fill(secret);
    return new KeyObjectHandle('secret', secret);
  }),
};
