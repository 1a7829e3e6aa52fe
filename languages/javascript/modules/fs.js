// The host of jco's `node:fs`: jco's WASI implementation, which bundler.mjs unwraps, with support for `file:` URLs.
import { createWasiVfs } from '@bytecodealliance/jco-std/wasi/0.2.x/node/26.x.x/vfs/impl/wasi-filesystem';
import { getDirectories } from 'wasi:filesystem/preopens@0.2.10';

export const host = createWasiVfs({ preopens: { getDirectories } });

for (const [name, operation] of Object.entries(host)) host[name] = (...values) => operation(...values.map(resolveUrl));

function resolveUrl(value) {
  if (value?.tag === 'path') return { tag: 'path', val: resolveUrl(value.val) };
  if (value?.tag !== 'file-url') return value;
  const { hostname, pathname } = new URL(value.val);
  // An encoded slash would hide `..` from a check of the URL.
  if (hostname || /%2f/i.test(pathname)) throw new TypeError(`invalid file URL ${value.val}: expected a local path`);
  return { tag: 'text', val: decodeURIComponent(pathname) };
}
