// `node:crypto`. The expected values come from Node.js, in which this script passes up to its last section,
// except that Node.js 26.15 accepts a ChaCha20-Poly1305 message without a tag.
import assert from 'node:assert/strict';
import crypto from 'node:crypto';

// Longer than one call to the host.
const long = Buffer.alloc(70001, 'abcdefg');
const secret = Buffer.alloc(32, 'secret');
const summary = (...parts) => crypto.hash('sha256', Buffer.concat(parts.map((part) => Buffer.from(part)))).slice(0, 16);

for (const [name, expected] of [
  ['md5', '51163bba3ab766b1'],
  ['sha1', 'da4ed04ee42ab476'],
  ['RSA-SHA256', 'ba658c1ada75f31b'],
  ['sha512-256', '5220d16a7bbf0c07'],
  ['sha3-256', 'b4b767870eec7ec8'],
]) {
  const reused = Buffer.from('a');
  const hash = crypto.createHash(name).update(reused);
  reused.fill(0);
  const short = hash.copy().digest();
  const hmac = () => crypto.createHmac(name, secret).update('é');
  const digests = [short, hash.update(long).copy().digest(), hmac().digest(), hmac().update(long).digest('base64')];
  assert.equal(summary(...digests), expected, name);
}
assert.equal(crypto.timingSafeEqual(secret, Buffer.from(secret)), true);
assert.equal(crypto.timingSafeEqual(secret, long.subarray(0, 32)), false);
assert.notDeepEqual(crypto.randomBytes(70000).subarray(-16), Buffer.alloc(16));

const argon2 = {
  message: 'password',
  nonce: 'some salt',
  parallelism: 2,
  tagLength: 32,
  memory: 64,
  passes: 3,
  secret,
};
for (const [derived, expected] of [
  [crypto.pbkdf2Sync('password', 'salt', 10, 40, 'sha512'), 'c3f87f4c7b7eef41'],
  [crypto.scryptSync('password', 'salt', 40, { N: 16 }), '20294c84d48c692e'],
  [crypto.hkdfSync('sha256', secret, 'salt', 'info', 40), 'fe777daf97ee4a0a'],
  [crypto.argon2Sync('argon2id', argon2), '86d41d74c2e42d85'],
]) {
  assert.equal(summary(derived), expected);
}

for (const [name, ivLength, expected] of [
  ['aes-128-ecb', 0, '6618763e240d635f'],
  ['aes-256-cbc', 16, 'c227361f4cedc429'],
  ['aes-192-ctr', 16, '21fae85473bfb45c'],
  ['aes-128-gcm', 12, '11d3194b197ae7f1'],
  ['aes-256-gcm', 16, '0b6fadd6d34f6a57'],
  ['chacha20-poly1305', 12, '6f6792ffbf6f2444'],
]) {
  const parameters = [name, secret.subarray(0, crypto.getCipherInfo(name).keyLength), Buffer.alloc(ivLength, 255)];
  const hasTag = /gcm|poly/.test(name);
  const run = (cipher, data) => {
    if (hasTag) cipher.setAAD(secret.subarray(3));
    return Buffer.concat([cipher.update(data.subarray(0, 7)), cipher.update(data.subarray(7)), cipher.final()]);
  };
  const message = name.endsWith('cbc') ? long : long.subarray(0, 100);
  const cipher = crypto.createCipheriv(...parameters);
  const encrypted = run(cipher, message);
  const tag = hasTag ? cipher.getAuthTag() : '';
  assert.equal(summary(encrypted, tag), expected, name);

  const decipher = () => crypto.createDecipheriv(...parameters);
  assert.ok(run(hasTag ? decipher().setAuthTag(tag) : decipher(), encrypted).equals(message), name);
  if (hasTag) {
    assert.throws(() => decipher().setAuthTag(tag.subarray(0, 8)), { code: 'ERR_CRYPTO_INVALID_AUTH_TAG' });
    assert.throws(() => run(decipher(), encrypted), /unable to authenticate/);
    assert.throws(() => run(decipher().setAuthTag(tag), encrypted.subarray(1)), /unable to authenticate/);
  } else if (!name.endsWith('ctr')) {
    assert.throws(() => run(decipher(), encrypted.subarray(0, 32)), { code: 'ERR_OSSL_BAD_DECRYPT' });
  }
}

const [alice, bob] = ['alice', 'bob'].map((name) => crypto.createECDH('prime256v1').setPrivateKey(name));
assert.equal(summary(alice.computeSecret(bob.getPublicKey(null, 'compressed'))), '58796496143c6f4a');
assert.throws(() => alice.computeSecret(Buffer.alloc(65, 4)), { code: 'ERR_CRYPTO_ECDH_INVALID_PUBLIC_KEY' });
const x25519 = (key) => crypto.createPrivateKey({ key, format: 'raw-private', asymmetricKeyType: 'x25519' });
const pair = { privateKey: x25519(secret), publicKey: crypto.createPublicKey(x25519(long.subarray(0, 32))) };
assert.equal(summary(crypto.diffieHellman(pair)), '5b54768bdca3672f');

const ec = crypto.createPrivateKey({
  key: secret,
  format: 'raw-private',
  asymmetricKeyType: 'ec',
  namedCurve: 'P-256',
});
const sec1 = ec.export({ type: 'sec1', format: 'pem' });
assert.equal(summary(sec1, crypto.createPublicKey(sec1).export({ type: 'spki', format: 'pem' })), '3c4315b063c2df42');
const certificate = `-----BEGIN CERTIFICATE-----
MIIBFzCBvwIUSPlr8/msL2hVsmBW72D5SGSOb04wCgYIKoZIzj0EAwIwDzENMAsG
A1UEAwwEdGVzdDAeFw0yNzAxMDQxNDE0MjdaFw0yNzAyMDMxNDE0MjdaMA8xDTAL
BgNVBAMMBHRlc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQtmfvusL7OaVsH
vZE+CnJrz0veLrhzuS3ZshPbTrDrqRzBRzmyJ0L1N4P+SgpZ01QvHB74CT/c0368
LXFTR2A9MAoGCCqGSM49BAMCA0cAMEQCIGsq1nbCAisfG2Z/aOUaQqYz6h1YCmey
sH8QHAG9z1RDAiAeEGVRsbqJRpuh6RgSwTcQ3yDAlyZLQ3uiKB2o47FqzQ==
-----END CERTIFICATE-----`;
const signature = Buffer.from(
  'MEYCIQCW6dTE12aMg+taCPu2NE6uGrsFZacNIpNfwxLz6R6VgAIhAPPY6h8zJXJWbSmlhDwmv6Kt6x0ZYh1LMDvU+ahBfBmy',
  'base64',
);
assert.equal(crypto.verify('sha512', secret, certificate, signature), true);
assert.equal(crypto.verify('sha512', long, certificate, signature), false);
const signed = crypto.createSign('sha256').update('a').update('b').sign(sec1);
assert.equal(
  crypto.createVerify('sha256').update('ab').verify(new crypto.X509Certificate(certificate).publicKey, signed),
  true,
);

// In Web Crypto, the counter wraps around within its length.
const counter = { name: 'AES-CTR', counter: Buffer.alloc(16, 255), length: 8 };
const counterKey = await crypto.subtle.importKey('raw', secret, 'AES-CTR', true, ['encrypt']);
assert.equal(summary(await crypto.subtle.encrypt(counter, counterKey, long.subarray(0, 40))), 'cc404a6ace683fa9');
const wrapper = await crypto.subtle.importKey('raw', secret, 'AES-KW', false, ['wrapKey']);
assert.equal(summary(await crypto.subtle.wrapKey('raw', counterKey, wrapper, 'AES-KW')), '80079911b1caf53a');

for (const [algorithm, rawBytes] of [
  [{ name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' }, 65],
  [{ name: 'Ed25519' }, 32],
]) {
  const { publicKey, privateKey } = await crypto.subtle.generateKey(algorithm, false, ['sign', 'verify']);
  assert.deepEqual([publicKey.extractable, privateKey.extractable, privateKey.usages], [true, false, ['sign']]);
  assert.equal((await crypto.subtle.exportKey('raw', publicKey)).byteLength, rawBytes);
  const jwk = structuredClone(crypto.KeyObject.from(publicKey)).export({ format: 'jwk' });
  const imported = await crypto.subtle.importKey('jwk', jwk, algorithm, true, ['verify']);
  const proof = await crypto.subtle.sign(algorithm, structuredClone(privateKey), secret);
  assert.equal(await crypto.subtle.verify(algorithm, imported, proof, secret), true);
}

assert.throws(() => crypto.createHash('ripemd160'), /ripemd160/);
assert.throws(() => crypto.createCipheriv('des-ede3-cbc', secret, secret), /des-ede3-cbc/);
assert.throws(() => crypto.generateKeyPairSync('ed448'), /ed448/);
assert.throws(() => crypto.privateDecrypt(sec1, secret), /crypto.privateDecrypt is not supported/);
assert.throws(
  () => ec.export({ type: 'pkcs8', format: 'pem', cipher: 'aes-256-cbc', passphrase: 'a' }),
  /not supported/,
);
assert.throws(() => crypto.pbkdf2Sync('password', 'salt', 2 ** 30, 32, 'sha256'), /exceeds the limit/);
