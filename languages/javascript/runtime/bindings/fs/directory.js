// Directory listings, for `fs.readdir` and `fs.opendir`.
import { statusOf } from '../../errors.js';
import { pathText, readDirectory, statPath } from './paths.js';
import { operation } from './requests.js';

/** For each type of file in WASI: libuv's type of directory entry, and the bits of `st_mode`. */
export const FILE_TYPES = {
  'regular-file': [1, 0o100000],
  directory: [2, 0o040000],
  'symbolic-link': [3, 0o120000],
  fifo: [4, 0o010000],
  socket: [5, 0o140000],
  'character-device': [6, 0o020000],
  'block-device': [7, 0o060000],
  unknown: [0, 0],
};

/** Converts a name or a path to the encoding that the application has requested. */
export function encodeName(name, encoding, require) {
  if (!encoding || encoding === 'utf8') return name;
  const bytes = require('buffer').Buffer.from(name);
  return encoding === 'buffer' ? bytes : bytes.toString(encoding);
}

/** Lists a tree breadth first. As in Node.js, this follows symbolic links. */
export function readTree(path, encode, withTypes) {
  const base = pathText(path);
  const directories = [''];
  const names = [];
  const types = [];
  const counts = [];
  for (const directory of directories) {
    const entries = readDirectory(directory ? `${base}/${directory}` : base);
    counts.push(entries.length);
    for (const { name, type } of entries) {
      const relative = directory ? `${directory}/${name}` : name;
      names.push(encode(withTypes ? name : relative));
      types.push(FILE_TYPES[type][0]);
      if (type === 'directory' || (type === 'symbolic-link' && isDirectory(`${base}/${relative}`))) {
        directories.push(relative);
      }
    }
  }
  return withTypes ? [names, types, counts, directories.map(encode)] : names;
}

/** A link that is broken or part of a loop is not one. */
function isDirectory(path) {
  let type;
  statusOf(() => ({ type } = statPath(path, true)));
  return type === 'directory';
}

export default function fsDir({ require }) {
  const opendir = operation('opendir', 1, (path) => {
    const entries = readDirectory(path);
    const read = (encoding, count) => {
      if (entries.length === 0) return null;
      return entries
        .splice(0, count)
        .flatMap(({ name, type }) => [encodeName(name, encoding, require), FILE_TYPES[type][0]]);
    };
    return { read: operation('readdir', 0, read), close: operation('closedir', 0, () => void entries.splice(0)) };
  });
  return { opendir, opendirSync: opendir };
}
