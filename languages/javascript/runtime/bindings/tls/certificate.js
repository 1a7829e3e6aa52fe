// Converts certificates and errors of coracle:tls to the forms that Node.js has from OpenSSL.
import { codedError } from '../../errors.js';
import { formatIp } from '../net/addresses.js';

const ATTRIBUTES = {
  '1.2.840.113549.1.9.1': 'emailAddress',
  '2.5.4.3': 'CN',
  '2.5.4.6': 'C',
  '2.5.4.7': 'L',
  '2.5.4.8': 'ST',
  '2.5.4.10': 'O',
  '2.5.4.11': 'OU',
};

/** Returns the certificate object that `tls.checkServerIdentity` and applications read. */
export function describeCertificate(certificate, require) {
  const raw = require('buffer').Buffer.from(certificate.der);
  const fingerprint = (hash) => require('crypto').hash(hash, raw).toUpperCase().match(/../g).join(':');
  // The library reads a quoted name as JSON. Without quotes, a comma in one name could add another.
  const names = certificate.dnsNames.map((name) => `DNS:${/^[\w*.-]*$/.test(name) ? name : JSON.stringify(name)}`);
  const addresses = certificate.ipAddresses.map((bytes) => `IP Address:${formatAddress(bytes)}`);
  return {
    subject: describeName(certificate.subject),
    issuer: describeName(certificate.issuer),
    ...(names.length + addresses.length > 0 && { subjectaltname: [...names, ...addresses].join(', ') }),
    valid_from: formatTime(certificate.notBefore),
    valid_to: formatTime(certificate.notAfter),
    fingerprint: fingerprint('sha1'),
    fingerprint256: fingerprint('sha256'),
    fingerprint512: fingerprint('sha512'),
    serialNumber: certificate.serialNumber
      .toHex()
      .toUpperCase()
      .replace(/^00(?=.)/, ''),
    raw,
  };
}

/** Converts the payload of an error from the host. */
export function tlsError({ tag, val }) {
  if (tag !== 'certificate') return codedError(Error, tag === 'protocol' ? 'EPROTO' : 'ERR_TLS_INVALID_CONTEXT', val);
  return codedError(Error, 'UNABLE_TO_VERIFY_LEAF_SIGNATURE', `certificate verification failed: ${val}`);
}

function describeName(attributes) {
  const name = { __proto__: null };
  for (const [oid, value] of attributes) {
    const key = ATTRIBUTES[oid] ?? oid;
    name[key] = key in name ? [name[key], value].flat() : value;
  }
  return name;
}

function formatAddress(bytes) {
  if (bytes.length === 4) return bytes.join('.');
  if (bytes.length !== 16) return '<invalid>';
  return formatIp({
    tag: 'ipv6',
    val: Array.from({ length: 8 }, (_, index) => bytes[2 * index] * 256 + bytes[2 * index + 1]),
  });
}

function formatTime(seconds) {
  const [, day, month, year, time] = new Date(Number(seconds) * 1000).toUTCString().split(' ');
  return `${month} ${day.replace(/^0/, ' ')} ${time} ${year} GMT`;
}
