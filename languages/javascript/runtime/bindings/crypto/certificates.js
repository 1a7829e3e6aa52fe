// The part of `X509Certificate` that verifies tokens and pins certificates: the public key and the fingerprints.
import { rejects } from '../../errors.js';
import { decodePem, encodePem } from './formats.js';
import { KeyObjectHandle } from './keys.js';
import { Buffer, bytesOf, call, toBuffer } from './support.js';

export function parseX509(data) {
  const der = decodePem(toBuffer(bytesOf(data), 'latin1'), 'CERTIFICATE') ?? Buffer.from(bytesOf(data));
  const key = call(({ decodeKey }) => decodeKey('certificate', der), 'ERR_OSSL_UNSUPPORTED');
  const fingerprint = (hash) => {
    const digest = call((host) => host.digest(hash, undefined, der));
    return toBuffer(digest, 'hex').toUpperCase().match(/../g).join(':');
  };
  const methods = {
    publicKey: () => new KeyObjectHandle('public', key),
    raw: () => Buffer.from(der),
    pem: () => encodePem(der, 'CERTIFICATE'),
    fingerprint: () => fingerprint('sha1'),
    fingerprint256: () => fingerprint('sha256'),
    fingerprint512: () => fingerprint('sha512'),
  };
  return new Proxy(methods, { get: (_, name) => methods[name] ?? rejects(`X509Certificate.${String(name)}`) });
}
