/** Parses the validity period of an X.509 certificate (RFC 5280, section 4.1). Does not verify the certificate. */
/** A validity period, in Unix milliseconds. */
export interface Certificate {
  notBefore: number;
  notAfter: number;
}

const EXPLICIT_VERSION = 0xa0;
const UTC_TIME = 0x17;

/**
 * Parses the first certificate in a Secret's `tls.crt` (base64-encoded PEM). Returns `null` if it is missing or
 * invalid.
 */
export function parseCertificate(data: string | undefined): Certificate | null {
  try {
    const pem = /-----BEGIN CERTIFICATE-----([^-]+)-----END/.exec(atob(data ?? ""))?.[1] ?? "";
    const [certificate] = elements(atob(pem));
    const [signed] = elements(certificate?.content ?? "");
    // The fields after the version are serial number, algorithm, issuer and validity.
    const validity = elements(signed?.content ?? "").filter((it) => it.tag !== EXPLICIT_VERSION)[3];
    const [notBefore, notAfter] = elements(validity?.content ?? "").map(parseTime);
    return notBefore === undefined || notAfter === undefined || Number.isNaN(notBefore + notAfter)
      ? null
      : { notBefore, notAfter };
  } catch {
    // Invalid base64.
    return null;
  }
}

/** Splits a DER-encoded binary string into elements. */
function elements(der: string): { tag: number; content: string }[] {
  const found = [];
  for (let at = 0; at + 2 <= der.length;) {
    const tag = der.charCodeAt(at++);
    let length = der.charCodeAt(at++);
    if (length >= 0x80) {
      const end = at + length - 0x80;
      for (length = 0; at < end; at++) length = length * 256 + der.charCodeAt(at);
    }
    found.push({ tag, content: der.slice(at, at + length) });
    at += length;
  }
  return found;
}

function parseTime({ tag, content }: { tag: number; content: string }): number {
  const full = tag === UTC_TIME ? (content < "50" ? "20" : "19") + content : content;
  return /^\d{14}Z$/.test(full)
    ? Date.parse(full.replace(/(....)(..)(..)(..)(..)(..)/, "$1-$2-$3T$4:$5:$6"))
    : Number.NaN;
}
