// `SecureContext`, which collects the options for coracle:tls, and the trusted CAs.
import { asBytes } from '../../engine.js';
import { codedError, rejects, unsupported } from '../../errors.js';
import { host } from '../../host.js';
import { decodeUtf8Bytes } from '../../text.js';
import { findPath, readText } from '../fs/paths.js';
import { process } from '../process.js';

const TLS_1_2 = 0x303;
const TLS_1_3 = 0x304;
const SYSTEM_BUNDLE = '/etc/ssl/certs/ca-certificates.crt';
const CLUSTER_CA = '/var/run/secrets/kubernetes.io/serviceaccount/ca.crt';
/** Parsed configurations are shared, because each connection of a client usually has a new context. */
const CONFIGS_MAX = 8;

const configs = new Map();
/** The default CAs, as PEM. */
let roots;

const toText = (pem) => (typeof pem === 'string' ? pem : decodeUtf8Bytes(asBytes(pem)));
const splitPem = (text) => text.match(/-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----/g) ?? [];
const readIfExists = (path) => (path && findPath(path, true) ? readText(path) : '');

/** These are also the CAs that the host trusts for `wasi:http`. */
function systemRoots() {
  const { SSL_CERT_FILE: file } = process.env;
  return file ? readText(file) : `${readIfExists(SYSTEM_BUNDLE)}\n${readIfExists(CLUSTER_CA)}`;
}

const extraRoots = () => readIfExists(process.env.NODE_EXTRA_CA_CERTS);

class SecureContext {
  #trusted = '';
  #usesRoots = false;
  #chain = '';
  #key = '';

  init(method, minimum, maximum) {
    if (method && !/^(TLS|SSLv23)_/.test(method) && !method.startsWith('TLSv1_2'))
      throw unsupported(`the TLS method ${method}`);
    this.minimum = method ? TLS_1_2 : minimum;
    this.maximum = method ? (method.startsWith('TLSv1_2') ? TLS_1_2 : TLS_1_3) : maximum;
  }

  addCACert(pem) {
    this.#trusted += `${toText(pem)}\n`;
  }

  addRootCerts() {
    this.#usesRoots = true;
  }

  useOwnCA() {
    this.#usesRoots = false;
  }

  setCert(pem) {
    this.#chain = toText(pem);
  }

  setKey(pem) {
    this.#key = toText(pem);
    if (this.#key.includes('ENCRYPTED')) throw unsupported('an encrypted TLS key');
  }

  getMinProto() {
    return this.minimum;
  }

  getMaxProto() {
    return this.maximum;
  }

  setMinProto(version) {
    this.minimum = version;
  }

  /** Returns a `config` of coracle:tls. */
  configure(isServer, verification, protocols) {
    const identity = this.#key ? `${this.#chain}\n${this.#key}` : undefined;
    const tls12 = this.minimum <= TLS_1_2 && this.maximum >= TLS_1_2;
    const options = {
      isServer,
      verification,
      trusted: this.#trusted,
      identity,
      protocols,
      tls12,
      tls13: this.maximum >= TLS_1_3,
    };
    const key = JSON.stringify([options, this.#usesRoots]);
    if (!configs.has(key)) {
      if (this.#usesRoots && verification !== 'none') options.trusted += roots ??= `${systemRoots()}\n${extraRoots()}`;
      if (configs.size === CONFIGS_MAX) configs.delete(configs.keys().next().value);
      configs.set(key, host('coracle:tls/sessions').Config.parse(options));
    }
    return configs.get(key);
  }
}

// The host uses only its own cipher suites and groups, which are all secure, and does not resume sessions.
for (const name of [
  'close',
  'setCipherSuites',
  'setCiphers',
  'setECDHCurve',
  'setOptions',
  'setSessionIdContext',
  'setSessionTimeout',
]) {
  SecureContext.prototype[name] = () => {};
}
const UNSUPPORTED_OPTIONS = {
  addCRL: 'crl',
  getTicketKeys: 'ticketKeys',
  loadPKCS12: 'pfx',
  setAllowPartialTrustChain: 'allowPartialTrustChain',
  setCertificateCompression: 'certificateCompression',
  setDHParam: 'dhparam',
  setSigalgs: 'sigalgs',
  setTicketKeys: 'ticketKeys',
};
for (const [name, option] of Object.entries(UNSUPPORTED_OPTIONS))
  SecureContext.prototype[name] = rejects(`the TLS option ${option}`);

/** Members of the `crypto` binding. */
export const secureContextBinding = {
  SecureContext,
  getBundledRootCertificates: () => splitPem(systemRoots()),
  getCertificateCompressionAlgorithms: () => [],
  getExtraCACertificates: () => splitPem(extraRoots()),
  getSystemCACertificates: () => splitPem(systemRoots()),
  getUserRootCertificates: () => splitPem(roots),
  getSSLCiphers: rejects('tls.getCiphers'),
  startLoadingCertificatesOffThread() {},
  resetRootCertStore(certificates) {
    const text = certificates.map(toText).join('\n');
    if (certificates.length > 0 && splitPem(text).length === 0) {
      throw codedError(Error, 'ERR_CRYPTO_OPERATION_FAILED', 'No valid certificates found in the provided array');
    }
    roots = text;
    configs.clear();
  },
};
