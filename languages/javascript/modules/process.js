// The module `node:process` and the global `process`. It reports no Node.js version, so that packages select their
// code for web runtimes.
import { getEnvironment } from 'wasi:cli/environment@0.2.10';

export const env = { NODE_ENV: 'production', ...Object.fromEntries(getEnvironment()) };
export const argv = [];
export const platform = 'wasi';
export const version = '';
export const versions = {};
export const cwd = () => '/';
export const emitWarning = (warning) => console.warn(String(warning));
export const nextTick = (callback, ...values) => queueMicrotask(() => callback(...values));

export default (globalThis.process = { env, argv, platform, version, versions, cwd, emitWarning, nextTick });
