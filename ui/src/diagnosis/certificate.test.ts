/** Reading the validity of certificates. */
import { expect, test } from "vitest";
import { parseCertificate } from "./certificate";

/** Made by OpenSSL. It begins at a UTCTime and ends at a GeneralizedTime. */
const PEM = `-----BEGIN CERTIFICATE-----
MIIBEzCBuwIUT7Iwmvyp5UZ/A+anqjZ3oUvPqtIwCgYIKoZIzj0EAwIwDDEKMAgG
A1UEAwwBYTAgFw0yNjEyMjYwNjE3NDlaGA8yMTI2MTIwMjA2MTc0OVowDDEKMAgG
A1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABCuPYgn7MsT13C4BGQ5f
anH0gSyUk5z6MpVqW5MIc2DiZCDbY77EEhkYoR7Il/yUdXU+A6ZsmE9jzRjTjnk2
SVYwCgYIKoZIzj0EAwIDRwAwRAIgKsG952TS83jom7Mztn9j9j/OlW/Zscro41Dz
5AQ3VIkCICAm5iQQurCJLQM+a8M5QE4B5/iTAXGE8p8deoMByqse
-----END CERTIFICATE-----`;

test("both forms of time are read", () => {
  expect(parseCertificate(btoa(PEM))).toEqual({
    notBefore: Date.parse("2026-12-26T06:17:49Z"),
    notAfter: Date.parse("2126-12-02T06:17:49Z"),
  });
});

test.each([undefined, "%%", btoa("text"), btoa(PEM.replace(/\n.{64}/, "")), btoa(PEM.replace("MII", "MP/"))])(
  "%s is no certificate",
  (data) => {
    expect(parseCertificate(data)).toBeNull();
  },
);
