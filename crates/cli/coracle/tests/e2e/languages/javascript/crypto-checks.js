// Compares `crypto.subtle` with known answers from Node.js.
import { answers, keys } from './crypto-answers.js';

const text = (value) => new TextEncoder().encode(value);
const encode = (data) => btoa(String.fromCharCode(...new Uint8Array(data)));
const decode = (value) => Uint8Array.from(atob(value), (character) => character.charCodeAt(0));
// A view that does not start at the beginning of its buffer.
const data = text('a message').subarray(2);

export async function check() {
  for (const key of keys) for (const signed of key.signatures) await checkSignature(crypto.subtle, key, signed);
  await checkSecrets(crypto.subtle);
  return 'ok';
}

async function checkSignature(subtle, { pkcs8, spki, jwkDigest }, { algorithm, signature }) {
  const load = (format, key, usage) => subtle.importKey(format, key, algorithm, true, [usage]);
  const jwk = await subtle.exportKey('jwk', await load('pkcs8', decode(pkcs8), 'sign'));
  const publicJwk = await subtle.exportKey('jwk', await load('spki', decode(spki), 'verify'));
  const members = 'kty crv n e x y d p q dp dq qi'.split(' ').map((name) => jwk[name]);
  same(encode(await subtle.digest('SHA-256', text(members.join()))), jwkDigest);
  const [privateKey, publicKey] = [await load('jwk', jwk, 'sign'), await load('jwk', publicJwk, 'verify')];
  same(encode(await subtle.exportKey('pkcs8', privateKey)), pkcs8);
  same(encode(await subtle.exportKey('spki', publicKey)), spki);
  same(await subtle.verify(algorithm, publicKey, decode(signature), data), true);
  same(await subtle.verify(algorithm, publicKey, decode(signature), text('other')), false);
  same(await subtle.verify(algorithm, publicKey, await subtle.sign(algorithm, privateKey, data), data), true);
  await rejects('InvalidAccessError', subtle.sign(algorithm, publicKey, data));
  await rejects('SyntaxError', load('spki', decode(spki), 'sign'));
  await rejects('DataError', load('pkcs8', data, 'sign'));
  for (const change of [{ ext: false }, { use: 'enc' }, { key_ops: [] }, { kty: 'oct' }]) {
    await rejects('DataError', load('jwk', { ...publicJwk, ...change }, 'verify'));
  }
  if (jwk.y) await rejects('DataError', load('jwk', { ...publicJwk, y: jwk.x }, 'verify'));
  if (jwk.n) return same(publicKey.algorithm.modulusLength, 2048);
  const pair = await subtle.generateKey(algorithm, false, ['sign', 'verify']);
  same((await subtle.exportKey('jwk', pair.publicKey)).d, undefined);
  const copy = await load('raw', await subtle.exportKey('raw', pair.publicKey), 'verify');
  same(await subtle.verify(algorithm, copy, await subtle.sign(algorithm, pair.privateKey, data), data), true);
  await rejects('InvalidAccessError', subtle.exportKey('jwk', pair.privateKey));
}

async function checkSecrets(subtle) {
  const hmac = { name: 'hmac', hash: 'sha-256' };
  const gcm = { name: 'AES-GCM', length: 256, iv: new Uint8Array(12), additionalData: text('header') };
  for (const [name, expected] of Object.entries(answers)) {
    const kdf = { name, hash: 'SHA-256', salt: text('salt'), info: text(''), iterations: 1000 };
    const password = await subtle.importKey('raw', text('password'), name, false, ['deriveBits', 'deriveKey']);
    same(encode(await subtle.deriveBits(kdf, password, 128)), expected.bits);
    await rejects('OperationError', subtle.deriveBits(kdf, password, 7));
    await rejects('SyntaxError', subtle.importKey('raw', data, name, true, ['deriveBits']));

    const aes = await subtle.deriveKey(kdf, password, gcm, false, ['encrypt', 'decrypt']);
    same(encode(await subtle.encrypt(gcm, aes, data)), expected.ciphertext);
    same(encode(await subtle.decrypt(gcm, aes, decode(expected.ciphertext))), encode(data));
    same(encode(await subtle.decrypt(gcm, aes, await subtle.encrypt(gcm, aes, text('')))), '');
    await rejects('OperationError', subtle.decrypt({ ...gcm, additionalData: data }, aes, decode(expected.ciphertext)));

    const signer = await subtle.deriveKey(kdf, password, hmac, true, ['sign', 'verify']);
    same(encode(await subtle.sign('HMAC', signer, data)), expected.mac);
    const wrapper = await subtle.generateKey(gcm, false, ['wrapKey', 'unwrapKey']);
    const wrapped = await subtle.wrapKey('jwk', signer, wrapper, gcm);
    const verifier = await subtle.unwrapKey('jwk', wrapped, wrapper, gcm, hmac, false, ['verify']);
    same(verifier instanceof CryptoKey && wrapped instanceof ArrayBuffer, true);
    same(await subtle.verify('HMAC', verifier, decode(expected.mac), data), true);
    same(await subtle.verify('HMAC', verifier, decode(expected.mac).subarray(0, 16), data), false);
    await rejects('InvalidAccessError', subtle.sign('HMAC', verifier, data));
    await rejects('InvalidAccessError', subtle.wrapKey('raw', verifier, wrapper, gcm));
    await rejects('InvalidAccessError', subtle.decrypt(gcm, wrapper, wrapped));
  }
  await rejects('NotSupportedError', subtle.importKey('raw', data, 'unknown', false, ['sign']));
}

function same(actual, expected) {
  if (actual !== expected) throw new Error(`expected ${expected}, found ${actual}`);
}

async function rejects(name, promise) {
  same(await promise.then(() => 'success', (error) => (error instanceof DOMException ? error.name : error)), name);
}
