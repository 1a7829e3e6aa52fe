// Resolves paths for wasi:filesystem. The container's root is its only preopened directory.
import { Errno, UV, errnoOf } from '../../errors.js';
import { host } from '../../host.js';
import { concatBytes, decodeUtf8Bytes } from '../../text.js';

export const FOLLOW = { symlinkFollow: true };
export const NO_FOLLOW = {};
export const READ_BYTES = 1 << 20;
const SYMLINKS_MAX = 40;

/** WASI has neither a working directory that can change, nor a file mode creation mask. */
export const state = { cwd: '/', umask: 0o022 };
let rootDescriptor;

export function root() {
  rootDescriptor ??= host('wasi:filesystem/preopens')
    .getDirectories()
    .find(([, path]) => path === '/')?.[0];
  if (!rootDescriptor) throw new Errno('ENOENT');
  return rootDescriptor;
}

export const pathText = (path) => (typeof path === 'string' ? path : decodeUtf8Bytes(path));

export function absolute(path) {
  const text = pathText(path);
  if (text === '') throw new Errno('ENOENT');
  return text[0] === '/' ? text : `${state.cwd}/${text}`;
}

/** Returns a path relative to `root()`. */
export const inRoot = (path) => absolute(path).replace(/^\/+/, '') || '.';

export const statPath = (path, follows) => root().statAt(follows ? FOLLOW : NO_FOLLOW, inRoot(path));

/** Returns nothing if the file does not exist. */
export function findPath(path, follows) {
  try {
    return statPath(path, follows);
  } catch (error) {
    if (![UV.ENOENT, UV.ENOTDIR].includes(errnoOf(error))) throw error;
  }
}

export function realPath(path) {
  const pending = absolute(path).split('/').reverse();
  let resolved = '';
  let links = 0;
  while (pending.length > 0) {
    const name = pending.pop();
    if (name === '' || name === '.') continue;
    const next = name === '..' ? resolved.replace(/\/[^/]*$/, '') : `${resolved}/${name}`;
    if (statPath(next || '/', false).type !== 'symbolic-link') {
      resolved = next;
      continue;
    }
    if (++links > SYMLINKS_MAX) throw new Errno('ELOOP');
    const target = root().readlinkAt(inRoot(next));
    if (target[0] === '/') resolved = '';
    pending.push(...target.split('/').reverse());
  }
  return resolved || '/';
}

/** Calls `use` with a descriptor, and then closes it. */
export function withDescriptor(path, openFlags, flags, use) {
  const descriptor = root().openAt(FOLLOW, inRoot(path), openFlags, flags);
  try {
    return use(descriptor);
  } finally {
    descriptor[Symbol.dispose]();
  }
}

/** Returns the `name` and `type` of each entry. */
export function readDirectory(path) {
  return withDescriptor(path, { directory: true }, { read: true }, (descriptor) => {
    const stream = descriptor.readDirectory();
    const entries = [];
    try {
      for (let entry; (entry = stream.readDirectoryEntry());) entries.push(entry);
    } finally {
      stream[Symbol.dispose]();
    }
    return entries.sort((left, right) => (left.name < right.name ? -1 : 1));
  });
}

export function readText(path) {
  return withDescriptor(path, {}, { read: true }, (descriptor) => {
    const chunks = [];
    for (let offset = 0; ; offset += chunks.at(-1).length) {
      const [chunk] = descriptor.read(READ_BYTES, offset);
      if (chunk.length === 0) return decodeUtf8Bytes(concatBytes(chunks));
      chunks.push(chunk);
    }
  });
}
