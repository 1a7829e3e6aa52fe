// The table of file descriptors. WASI's have no position, and its standard streams are not files.
import facts from 'build:facts';
import { Errno } from '../../errors.js';
import { HostError, host } from '../../host.js';
import { Watcher } from '../../loop.js';
import { loaders } from '../builtins.js';
import { FOLLOW, NO_FOLLOW, READ_BYTES, absolute, findPath, inRoot, root, state } from './paths.js';

const { O_APPEND, O_CREAT, O_DIRECTORY, O_DSYNC, O_EXCL, O_NOFOLLOW, O_RDWR, O_TRUNC, O_WRONLY } =
  facts.bindings.constants.fs.members;
const FIRST_FILE = 3;
const DEFAULT_FILE_MODE = 0o644;

export const permissions = () => host('coracle:permissions/permissions');
/** The mode of a new file. The host does not allow setuid and setgid. */
export const permissionBits = (mode) => mode & ~state.umask & 0o1777;

class File {
  position = 0;

  constructor(descriptor, path, flags) {
    this.descriptor = descriptor;
    this.path = path;
    this.flags = flags;
  }

  /** Without a `position`, reads at the file's own and advances it. */
  read(length, position) {
    if (this.flags & O_WRONLY) throw new Errno('EBADF');
    const [chunk] = this.descriptor.read(Math.min(length, READ_BYTES), position ?? this.position);
    if (position === undefined) this.position += chunk.length;
    return chunk;
  }

  write(bytes, position) {
    if (!(this.flags & (O_WRONLY | O_RDWR))) throw new Errno('EBADF');
    if (this.flags & O_APPEND) {
      const stream = this.descriptor.appendViaStream();
      try {
        writeAll(stream, bytes);
      } finally {
        stream[Symbol.dispose]();
      }
    } else {
      for (let offset = 0; offset < bytes.length;) {
        offset += Number(this.descriptor.write(bytes.subarray(offset), Number(position ?? this.position) + offset));
      }
      if (position === undefined) this.position += bytes.length;
    }
    if (this.flags & O_DSYNC) this.descriptor.sync();
    return bytes.length;
  }

  stat() {
    return this.descriptor.stat();
  }

  close() {
    this.descriptor[Symbol.dispose]();
  }
}

class StandardStream {
  #open;
  #stream;

  constructor(open, isInput) {
    this.#open = open;
    this.isInput = isInput;
  }

  get descriptor() {
    throw new Errno('EINVAL');
  }

  read(length) {
    if (!this.isInput) throw new Errno('EBADF');
    try {
      return (this.#stream ??= this.#open()).blockingRead(Math.min(length, READ_BYTES));
    } catch (error) {
      if (error.payload?.tag === 'closed') return new Uint8Array(0);
      throw error;
    }
  }

  /** Calls `callback` when `read` would not block. */
  whenReadable(callback) {
    const watcher = new Watcher((this.#stream ??= this.#open()).subscribe(), () => {
      watcher.close();
      callback();
    });
    watcher.start();
  }

  write(bytes) {
    if (this.isInput) throw new Errno('EBADF');
    writeAll((this.#stream ??= this.#open()), bytes);
    return bytes.length;
  }

  stat() {
    return { type: 'fifo', linkCount: 1n, size: 0n };
  }

  close() {}
}

const table = [
  new StandardStream(() => host('wasi:cli/stdin').getStdin(), true),
  new StandardStream(() => host('wasi:cli/stdout').getStdout(), false),
  new StandardStream(() => host('wasi:cli/stderr').getStderr(), false),
];

export const files = {
  get(fd) {
    if (typeof fd === 'number' && table[fd]) return table[fd];
    loaders.require('internal/validators').validateInt32(fd, 'fd', 0);
    throw new Errno('EBADF');
  },

  open(path, flags, mode = 0o666) {
    const fileMode = permissionBits(mode);
    const needsMode = flags & O_CREAT && fileMode !== DEFAULT_FILE_MODE && !findPath(path, true);
    const openFlags = {
      create: flags & O_CREAT,
      directory: flags & O_DIRECTORY,
      exclusive: flags & O_EXCL,
      truncate: flags & O_TRUNC,
    };
    const access = { read: !(flags & O_WRONLY), write: flags & (O_WRONLY | O_RDWR) };
    const descriptor = root().openAt(flags & O_NOFOLLOW ? NO_FOLLOW : FOLLOW, inRoot(path), openFlags, access);
    if (needsMode) permissions().setMode(absolute(path), fileMode);

    const free = table.indexOf(undefined, FIRST_FILE);
    const fd = free < 0 ? table.length : free;
    table[fd] = new File(descriptor, absolute(path), flags);
    return fd;
  },

  close(fd) {
    files.get(fd).close();
    if (fd >= FIRST_FILE) table[fd] = undefined;
  },

  /** Calls `use` with the file that a descriptor or a path refers to. */
  with(target, flags, mode, use) {
    if (typeof target === 'number') return use(files.get(target));
    const fd = files.open(target, flags, mode);
    try {
      return use(table[fd]);
    } finally {
      files.close(fd);
    }
  },
};

function writeAll(stream, bytes) {
  try {
    for (let offset = 0; offset < bytes.length;) {
      const permit = Number(stream.checkWrite());
      stream.write(bytes.subarray(offset, offset + permit));
      stream.blockingFlush();
      offset += permit;
    }
  } catch (error) {
    if (error.payload?.tag !== 'last-operation-failed') throw error.payload ? new Errno('EPIPE') : error;
    throw new HostError(host('wasi:filesystem/types').filesystemErrorCode(error.payload.val));
  }
}
