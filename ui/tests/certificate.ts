/** Generates self-signed certificates for 127.0.0.1 with any validity period. Node.js has no API for this. */
import { generateKeyPairSync, sign, X509Certificate } from "node:crypto";

const [INTEGER, BITS, OCTETS, OID, UTF8, UTC_TIME, SEQUENCE, SET] = [2, 3, 4, 6, 0x0c, 0x17, 0x30, 0x31];
const [VERSION, EXTENSIONS, IP_ADDRESS] = [0xa0, 0xa3, 0x87];

/** A certificate and its key, as PEM. */
export function selfSigned(notBefore: Date, notAfter: Date): { cert: string; key: string } {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const oid = (hex: string) => der(OID, Buffer.from(hex, "hex"));
  const time = (date: Date) => der(UTC_TIME, Buffer.from(date.toISOString().replace(/^\d\d|[-:T]|\.\d+/g, "")));
  const ecdsaWithSha256 = der(SEQUENCE, oid("2a8648ce3d040302"));
  const commonName = der(SEQUENCE, der(SET, der(SEQUENCE, oid("550403"), der(UTF8, Buffer.from("test")))));
  const altName = der(SEQUENCE, oid("551d11"), der(OCTETS, der(SEQUENCE, der(IP_ADDRESS, Buffer.of(127, 0, 0, 1)))));
  const signed = der(
    SEQUENCE,
    der(VERSION, der(INTEGER, Buffer.of(2))),
    der(INTEGER, Buffer.of(1)),
    ecdsaWithSha256,
    commonName,
    der(SEQUENCE, time(notBefore), time(notAfter)),
    commonName,
    publicKey.export({ type: "spki", format: "der" }),
    der(EXTENSIONS, der(SEQUENCE, altName)),
  );
  const certificate = der(
    SEQUENCE,
    signed,
    ecdsaWithSha256,
    der(BITS, Buffer.of(0), sign("sha256", signed, privateKey)),
  );
  return {
    cert: new X509Certificate(certificate).toString(),
    key: String(privateKey.export({ type: "pkcs8", format: "pem" })),
  };
}

function der(tag: number, ...parts: Buffer[]): Buffer {
  const content = Buffer.concat(parts);
  const { length } = content;
  const size = length < 0x80 ? [length] : length < 0x100 ? [0x81, length] : [0x82, length >> 8, length & 0xff];
  return Buffer.concat([Buffer.of(tag, ...size), content]);
}
