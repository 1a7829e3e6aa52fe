// `node:fs` on wasi:filesystem and coracle:permissions.
import facts from 'build:facts';
import { asBytes } from '../../engine.js';
import { Errno, UV, codedError, errnoOf, rejects, statusOf } from '../../errors.js';
import { concatBytes, decodeUtf8Bytes, encodeUtf8 } from '../../text.js';
import { loaders } from '../builtins.js';
import { symbols } from '../defaults.js';
import { FILE_TYPES, encodeName, readTree } from './directory.js';
import { files, permissionBits, permissions } from './files.js';
import { FOLLOW, NO_FOLLOW, READ_BYTES, absolute, findPath, inRoot, pathText } from './paths.js';
import { readDirectory, realPath, root, statPath } from './paths.js';
import { FSReqCallback, job, operation } from './requests.js';

const { COPYFILE_EXCL, O_CREAT, O_EXCL, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY, W_OK } =
  facts.bindings.constants.fs.members;
const DEFAULT_DIRECTORY_MODE = 0o755;
const BLOCK_BYTES = 512n;
const MAIN_SUFFIXES = ['', '.js', '.json', '.node', '/index.js', '/index.json', '/index.node'];
const INDEX_FILES = ['index.js', 'index.json', 'index.node'];

export default function fs({ require }) {
  const encode = (name, encoding) => encodeName(name, encoding, require);
  const toBytes = (text, encoding) => require('buffer').Buffer.from(text, encoding);

  function statFields(stat, path, follows, isBigInt) {
    const fields = describe(stat, path, follows);
    return isBigInt ? BigInt64Array.from(fields, BigInt) : Float64Array.from(fields, Number);
  }

  const statOperation = (syscall, follows) =>
    operation(syscall, 1, (path, isBigInt, _request, mustExist = true) => {
      const stat = mustExist ? statPath(path, follows) : findPath(path, follows);
      return stat && statFields(stat, absolute(path), follows, isBigInt);
    });
  const open = operation('open', 1, files.open);
  const close = operation('close', 0, files.close);
  const read = operation('read', 0, readInto);
  const readAll = operation('read', 0, (fd) => readToEnd(files.get(fd)));
  const writeAll = operation('write', 0, (fd, data) => files.get(fd).write(asBytes(data)));
  const sizeOf = operation('fstat', 0, (fd) => Number(files.get(fd).stat().size));
  const createTemporary = (wrap) =>
    operation('mkstemp', 1, (prefix, encoding) => {
      const path = temporaryName(prefix);
      return [encode(path, encoding), wrap(files.open(path, O_RDWR | O_CREAT | O_EXCL, 0o600))];
    });

  class FileHandle {
    constructor(fd) {
      this.fd = fd;
    }

    close() {
      return close(this.fd, symbols.fs_use_promises_symbol);
    }

    getAsyncId() {
      return 0;
    }
  }

  return {
    FileHandle,
    FSReqCallback,
    kUsePromises: symbols.fs_use_promises_symbol,
    StatWatcher: rejects('fs.watchFile'),
    close,
    open,
    openFileHandle: operation('open', 1, (path, flags, mode) => new FileHandle(files.open(path, flags, mode))),
    mkstemp(prefix, encoding, request) {
      const wrap = request === symbols.fs_use_promises_symbol ? (fd) => new FileHandle(fd) : (fd) => fd;
      return createTemporary(wrap)(prefix, encoding, request);
    },

    /** The library reads a file that is larger than `bytesMax` in parts, and then closes it. */
    ReadFileJob: job((path, flags, bytesMax) => {
      const fd = open(path, flags);
      let isLarge = false;
      try {
        const size = sizeOf(fd);
        isLarge = size > bytesMax;
        if (isLarge) return [undefined, fd, size];
        const bytes = readAll(fd);
        return [require('buffer').Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length), -1];
      } finally {
        if (!isLarge) close(fd);
      }
    }),
    WriteFileJob: job((path, flags, mode, data) => {
      const fd = open(path, flags, mode);
      try {
        writeAll(fd, data);
      } finally {
        close(fd);
      }
    }),

    read(fd, ...values) {
      if (fd === 0 && values.at(-1) instanceof FSReqCallback)
        return files.get(fd).whenReadable(() => read(fd, ...values));
      return read(fd, ...values);
    },
    readBuffers: operation('read', 0, (fd, buffers, position) => {
      const advance = (total) => (positionOf(position) === undefined ? -1 : Number(position) + total);
      return buffers.reduce((total, buffer) => total + readInto(fd, buffer, 0, buffer.byteLength, advance(total)), 0);
    }),
    readFileUtf8: operation('open', 1, (target, flags) =>
      decodeUtf8Bytes(files.with(target, flags, undefined, readToEnd)),
    ),
    writeBuffer: operation('write', 0, (fd, buffer, offset, length, position) => {
      const bytes = new Uint8Array(
        buffer.buffer,
        buffer.byteOffset + (offset ?? 0),
        length ?? buffer.byteLength - offset,
      );
      return files.get(fd).write(bytes, positionOf(position));
    }),
    writeBuffers: operation('write', 0, (fd, buffers, position) =>
      files.get(fd).write(concatBytes(buffers.map(asBytes)), positionOf(position)),
    ),
    writeString: operation('write', 0, (fd, text, position, encoding) =>
      files.get(fd).write(toBytes(text, encoding), positionOf(position)),
    ),
    writeFileUtf8: operation(
      'open',
      1,
      (target, text, flags, mode) => void files.with(target, flags, mode, (file) => file.write(encodeUtf8(text))),
    ),
    fdatasync: operation('fdatasync', 0, (fd) => files.get(fd).descriptor.syncData()),
    fsync: operation('fsync', 0, (fd) => files.get(fd).descriptor.sync()),
    ftruncate: operation('ftruncate', 0, (fd, length) => files.get(fd).descriptor.setSize(length)),

    access: operation('access', 1, checkAccess),
    existsSync: (path) => statusOf(() => statPath(path, true)) === 0,
    stat: statOperation('stat', true),
    lstat: statOperation('lstat', false),
    fstat: operation('fstat', 0, (fd, isBigInt) =>
      statFields(files.get(fd).stat(), files.get(fd).path, true, isBigInt),
    ),
    chmod: operation('chmod', 1, (path, mode) => permissions().setMode(absolute(path), mode & 0o7777)),
    fchmod: operation('fchmod', 0, (fd, mode) => permissions().setMode(files.get(fd).path ?? '', mode & 0o7777)),
    chown: operation('chown', 1, changeOwner),
    lchown: operation('lchown', 1, changeOwner),
    fchown: operation('fchown', 0, (fd, user, group) => changeOwner(files.get(fd).path ?? '', user, group)),
    utimes: operation('utime', 1, (path, ...times) => root().setTimesAt(FOLLOW, inRoot(path), ...timestamps(times))),
    lutimes: operation('lutime', 1, (path, ...times) =>
      root().setTimesAt(NO_FOLLOW, inRoot(path), ...timestamps(times)),
    ),
    futimes: operation('futime', 0, (fd, ...times) => files.get(fd).descriptor.setTimes(...timestamps(times))),

    copyFile: operation('copyfile', 2, copyFile),
    link: operation('link', 2, (from, to) => root().linkAt(NO_FOLLOW, inRoot(from), root(), inRoot(to))),
    readlink: operation('readlink', 1, (path, encoding) => encode(root().readlinkAt(inRoot(path)), encoding)),
    realpath: operation('realpath', 1, (path, encoding) => encode(realPath(path), encoding)),
    rename: operation('rename', 2, (from, to) => root().renameAt(inRoot(from), root(), inRoot(to))),
    symlink: operation('symlink', 2, (target, path) => root().symlinkAt(pathText(target), inRoot(path))),
    unlink: operation('unlink', 1, (path) => root().unlinkFileAt(inRoot(path))),

    mkdir: operation('mkdir', 1, (path, mode, isRecursive) =>
      (isRecursive ? makeDirectories : makeDirectory)(pathText(path), mode),
    ),
    mkdtemp: operation('mkdtemp', 1, (prefix, encoding) => {
      const path = temporaryName(prefix);
      makeDirectory(path, 0o700);
      return encode(path, encoding);
    }),
    readdir: operation('scandir', 1, (path, encoding, withTypes) => {
      const entries = readDirectory(path);
      const names = entries.map(({ name }) => encode(name, encoding));
      return withTypes ? [names, entries.map(({ type }) => FILE_TYPES[type][0])] : names;
    }),
    readdirRecursive: operation('scandir', 1, (path, encoding, withTypes) =>
      readTree(path, (name) => encode(name, encoding), withTypes),
    ),
    rmdir: operation('rmdir', 1, (path) => root().removeDirectoryAt(inRoot(path))),
    rmSync: operation('rm', 1, (path) => remove(pathText(path))),
    ...copyOperations(require),

    /** Returns 0 for a file, 1 for a directory, or a negative error number. */
    internalModuleStat(path) {
      try {
        return statPath(path, true).type === 'directory' ? 1 : 0;
      } catch (error) {
        return errnoOf(error);
      }
    },
    getFormatOfExtensionlessFile: () => 0,
    /** Returns the position of the first candidate that exists. */
    legacyMainResolve(directory, main, base) {
      const candidates = [...MAIN_SUFFIXES.map((suffix) => main && main + suffix), ...INDEX_FILES];
      const index = candidates.findIndex((file) => file && findPath(directory + file, true)?.type === 'regular-file');
      if (index >= 0) return index;
      const message = `Cannot find package '${directory}${main ?? INDEX_FILES[0]}' imported from ${base}`;
      throw codedError(Error, 'ERR_MODULE_NOT_FOUND', message);
    },
  };
}

const temporaryName = (prefix) => pathText(prefix) + Math.random().toString(36).slice(2, 8).padEnd(6, '0');

const positionOf = (position) =>
  position === null || position === undefined || !(position >= 0) ? undefined : position;

/** The host limits each read, but programs expect a short read only at the end of a file. */
function readInto(fd, buffer, offset, length, position) {
  const file = files.get(fd);
  const start = positionOf(position);
  let total = 0;
  for (;;) {
    const chunk = file.read(length - total, start === undefined ? undefined : Number(start) + total);
    asBytes(buffer).set(chunk, offset + total);
    total += chunk.length;
    if (total === length || chunk.length === 0 || file.isInput) return total;
  }
}

function readToEnd(file) {
  const chunks = [];
  for (let chunk; (chunk = file.read(READ_BYTES)).length > 0;) chunks.push(chunk);
  return concatBytes(chunks);
}

/** Returns the fields of `fs.Stats`. An open file keeps its `path` after it is renamed or removed. */
function describe(stat, path, follows) {
  let owner = { mode: 0o600, user: 0, group: 0 };
  let inode = 0n;
  const status = statusOf(() => {
    if (path === undefined) return;
    owner = permissions().get(path, follows);
    inode = root().metadataHashAt(follows ? FOLLOW : NO_FOLLOW, inRoot(path)).lower >> 11n;
  });
  if (status !== 0 && status !== UV.ENOENT) throw new Errno(status);

  const { dataAccessTimestamp: accessed, dataModificationTimestamp: modified, statusChangeTimestamp: changed } = stat;
  const times = [accessed, modified, changed, changed].flatMap((time) => [time?.seconds ?? 0, time?.nanoseconds ?? 0]);
  const blocks = (stat.size + BLOCK_BYTES - 1n) / BLOCK_BYTES;
  const mode = FILE_TYPES[stat.type][1] | owner.mode;
  return [1, mode, stat.linkCount, owner.user, owner.group, 0, 4096, inode, stat.size, blocks, ...times];
}

function checkAccess(path, mode) {
  loaders.require('internal/validators').validateInt32(mode ?? 0, 'mode', 0, 7);
  const { type } = statPath(path, true);
  if (!mode) return;
  const { user, group, groups } = permissions().ownIdentity();
  const file = permissions().get(absolute(path), true);
  const shift = file.user === user ? 6 : [group, ...groups].includes(file.group) ? 3 : 0;
  const allowed = user === 0 ? 0o6 | (type === 'directory' || file.mode & 0o111 ? 1 : 0) : file.mode >> shift;
  if (mode & ~allowed & 0o7) throw new Errno('EACCES');
  // The mode does not show whether the file system is read-only.
  if (mode & W_OK && type === 'regular-file') files.close(files.open(path, O_WRONLY));
}

/** The host cannot change an owner. */
function changeOwner(path, user, group) {
  const file = permissions().get(absolute(path), true);
  if (![-1, file.user].includes(user | 0) || ![-1, file.group].includes(group | 0)) throw new Errno('EPERM');
}

function timestamps(times) {
  return times.slice(0, 2).map((time) => {
    const seconds = Math.floor(time);
    return { tag: 'timestamp', val: { seconds, nanoseconds: (Math.round((time - seconds) * 1e6) * 1000) % 1e9 } };
  });
}

function copyFile(from, to, flags) {
  files.with(from, O_RDONLY, undefined, (source) => {
    if (!(flags & COPYFILE_EXCL) && findPath(to, true) && realPath(from) === realPath(to)) return;
    const { mode } = permissions().get(source.path, true);
    files.with(to, O_WRONLY | O_CREAT | (flags & COPYFILE_EXCL ? O_EXCL : O_TRUNC), mode, (target) => {
      for (let chunk; (chunk = source.read(READ_BYTES)).length > 0;) target.write(chunk);
      permissions().setMode(target.path, mode & 0o777);
    });
  });
}

function makeDirectory(path, mode) {
  root().createDirectoryAt(inRoot(path));
  if (permissionBits(mode) !== DEFAULT_DIRECTORY_MODE) permissions().setMode(absolute(path), permissionBits(mode));
}

/** Returns the first directory that it creates. */
function makeDirectories(path, mode) {
  const existing = findPath(path, true);
  if (existing?.type === 'directory') return undefined;
  const parent = absolute(path).replace(/[^/]*\/*$/, '');
  const first = findPath(parent.replace(/(.)\/+$/, '$1'), true) ? undefined : makeDirectories(parent, mode);
  // Another process can create it first, and a path that ends in `..` exists once its parent does.
  const status = statusOf(() => makeDirectory(path, mode));
  if (status !== 0 && findPath(path, true)?.type !== 'directory') throw new Errno(status);
  return first ?? absolute(path).replace(/\/+$/, '').replace(/^\/+/, '/');
}

function remove(path) {
  const stat = findPath(path, false);
  if (stat?.type === 'directory') {
    for (const { name } of readDirectory(path)) remove(`${path}/${name}`);
    root().removeDirectoryAt(inRoot(path));
  } else if (stat) {
    root().unlinkFileAt(inRoot(path));
  }
}

/** The parts of `fs.cp` and `fs.cpSync` that Node.js implements in C++. */
function copyOperations(require) {
  // With a filter, the library copies the directory itself.
  function copyDirectory(from, to, force, dereference, errorOnExist, verbatimSymlinks, preserveTimestamps, mode) {
    const options = { force, dereference, errorOnExist, verbatimSymlinks, preserveTimestamps, mode };
    require('fs').cpSync(from, to, { ...options, recursive: true, filter: () => true });
  }

  return {
    CpDirJob: job(copyDirectory),
    cpSyncCopyDir: copyDirectory,
    cpSyncCheckPaths: operation('lstat', 1, (from, to, dereference, recursive) => {
      const { resolve, dirname } = require('path');
      const [source, target] = [from, to].map((path) => resolve(pathText(path)));
      if (statPath(source, dereference).type === 'directory' && !recursive) {
        throw codedError(Error, 'ERR_FS_EISDIR', `Recursive option not enabled, cannot copy a directory: ${from}`);
      }
      if (`${target}/`.startsWith(`${source}/`))
        throw codedError(Error, 'ERR_FS_CP_EINVAL', `Cannot copy ${from} to itself`);
      makeDirectories(dirname(target), 0o777);
    }),
    cpSyncOverrideFile(from, to, mode, preserveTimestamps) {
      require('fs').unlinkSync(to);
      require('fs').cpSync(from, to, { mode, preserveTimestamps, dereference: true });
    },
  };
}
