// The part of `X509Certificate` that verifies tokens and pins certificates: the public key and the fingerprints.
import { rejects } from '../../errors.js';
import { cloners } from '../messaging.js';
import { decodePem, encodePem } from './formats.js';
import { KeyObjectHandle } from './keys.js';
import { Buffer, bytesOf, call, toBuffer } from './support.js';

class Certificate {
  #der;
  #key;

  constructor(data) {
    const der = decodePem(toBuffer(bytesOf(data), 'latin1'), 'CERTIFICATE') ?? Buffer.from(bytesOf(data));
    this.#der = der;
    this.#key = call(({ decodeKey }) => decodeKey('certificate', der), 'ERR_OSSL_UNSUPPORTED');
    cloners.set(this, () => new new.target(der));
  }

  publicKey() {
    return new KeyObjectHandle('public', this.#key);
  }

  raw() {
    return Buffer.from(this.#der);
  }

  pem() {
    return encodePem(this.#der, 'CERTIFICATE');
  }

  fingerprint() {
    return this.#fingerprint('sha1');
  }

  fingerprint256() {
    return this.#fingerprint('sha256');
  }

  fingerprint512() {
    return this.#fingerprint('sha512');
  }

  #fingerprint(hash) {
    const digest = call((host) => host.digest(hash, undefined, this.#der));
    return toBuffer(digest, 'hex').toUpperCase().match(/../g).join(':');
  }
}

// Any other method throws an error that names it.
Object.setPrototypeOf(
  Certificate.prototype,
  new Proxy({}, { get: (_, name) => rejects(`X509Certificate.${String(name)}`) }),
);

export const certificates = {
  createX509CertificateClass: (define) => define(Certificate),
  // The library recognizes its own objects. This is for those of other realms.
  isX509Certificate: () => false,
};
