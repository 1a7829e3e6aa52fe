// Runs the key derivation functions of jco's `node:crypto` on the host, because they would take minutes in the engine.
import * as host from 'coracle:crypto/primitives@0.1.0';
import { hostError } from './values.js';

const hash = (name) => name.toLowerCase().replaceAll(/^rsa|-/g, '');

export const hkdf = (digest, ...rest) => derive(host.hkdf, hash(digest), ...rest);
export const pbkdf2 = (password, salt, iterations, length, digest) =>
  derive(host.pbkdf2, hash(digest), password, salt, iterations, length);
export const scrypt = (password, salt, length, n, r, p) => derive(host.scrypt, password, salt, n, r, p, length);
export const scryptAsync = async (password, salt, { dkLen, N, r, p }) => scrypt(password, salt, dkLen, N, r, p);

function derive(operation, ...values) {
  try {
    return operation(...values);
  } catch (error) {
    throw hostError('derive a key', error.payload) ?? error;
  }
}
