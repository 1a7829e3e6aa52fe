// Loads the code and data that build/assets.mjs stores outside linear memory.
import index from 'build:assets';
import { addressOf, native } from './engine.js';
import { decodeUtf8Bytes } from './text.js';

const READ_BYTECODE = 1;

export const assetNames = () => Object.keys(index);
export const hasAsset = (name) => Object.hasOwn(index, name);
export const readAsset = (name) => decodeUtf8Bytes(readAssetBytes(name));

export function readAssetBytes(name) {
  if (!hasAsset(name)) throw new Error(`failed to load ${name}: the interpreter does not contain it`);
  const [offset, length] = index[name];
  const content = new Uint8Array(length);
  native.copy_asset(addressOf(content), offset, length);
  return content;
}

/** Evaluates a compiled script, and returns its completion value. */
export function runAsset(name) {
  const bytecode = readAssetBytes(name);
  return native.JS_EvalFunction(native.JS_ReadObject(addressOf(bytecode), bytecode.length, READ_BYTECODE));
}
