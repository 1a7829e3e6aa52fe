// The errors that bindings throw, in the forms that Node.js uses.
import facts from 'build:facts';
import { HostError } from './host.js';

/** From libuv's error numbers, which are negative, to their codes and descriptions. */
export const errorMap = new Map(facts.errors);
/** Error numbers by code, such as `UV.ENOENT`. */
export const UV = Object.fromEntries(facts.errors.map(([errno, [code]]) => [code, errno]));

/** The codes for the cases of `error-code` in wasi:filesystem, wasi:sockets and coracle:permissions. */
const HOST_CODES = {
  access: 'EACCES',
  'access-denied': 'EACCES',
  'address-in-use': 'EADDRINUSE',
  'address-not-bindable': 'EADDRNOTAVAIL',
  already: 'EALREADY',
  'bad-descriptor': 'EBADF',
  busy: 'EBUSY',
  'concurrency-conflict': 'EALREADY',
  'connection-aborted': 'ECONNABORTED',
  'connection-refused': 'ECONNREFUSED',
  'connection-reset': 'ECONNRESET',
  'cross-device': 'EXDEV',
  'datagram-too-large': 'EMSGSIZE',
  exist: 'EEXIST',
  'file-too-large': 'EFBIG',
  'illegal-byte-sequence': 'EILSEQ',
  'insufficient-memory': 'ENOMEM',
  'insufficient-space': 'ENOSPC',
  invalid: 'EINVAL',
  'invalid-argument': 'EINVAL',
  'invalid-seek': 'ESPIPE',
  'invalid-state': 'ENOTCONN',
  'is-directory': 'EISDIR',
  loop: 'ELOOP',
  'name-too-long': 'ENAMETOOLONG',
  'name-unresolvable': 'EAI_NONAME',
  'new-socket-limit': 'EMFILE',
  'no-device': 'ENODEV',
  'no-entry': 'ENOENT',
  'not-directory': 'ENOTDIR',
  'not-empty': 'ENOTEMPTY',
  'not-permitted': 'EPERM',
  'not-supported': 'ENOTSUP',
  'out-of-memory': 'ENOMEM',
  overflow: 'EOVERFLOW',
  'permanent-resolver-failure': 'EAI_FAIL',
  pipe: 'EPIPE',
  quota: 'ENOSPC',
  'read-only': 'EROFS',
  'remote-unreachable': 'EHOSTUNREACH',
  'temporary-resolver-failure': 'EAI_AGAIN',
  timeout: 'ETIMEDOUT',
  'too-many-links': 'EMLINK',
  unsupported: 'ENOTSUP',
  'would-block': 'EAGAIN',
};

/** A failed operation, before the binding adds its name and paths. */
export class Errno {
  /** `cause` is a code or an error number. */
  constructor(cause) {
    this.errno = UV[cause] ?? cause;
  }
}

/** Returns the number for an `Errno` or an error of the host. Rethrows any other error. */
export function errnoOf(error) {
  if (error instanceof Errno) return error.errno;
  if (error instanceof HostError) return UV[HOST_CODES[error.payload] ?? 'EIO'];
  throw error;
}

/** Runs `operation`, and returns 0 or the number of its error. */
export function statusOf(operation) {
  try {
    operation();
    return 0;
  } catch (error) {
    return errnoOf(error);
  }
}

export function systemError(errno, syscall, path, dest) {
  const [code, description] = errorMap.get(errno);
  const error = Object.assign(new Error(`${code}: ${description}, ${syscall}`), { errno, code, syscall });
  if (path !== undefined) Object.assign(error, { path: `${path}`, message: `${error.message} '${path}'` });
  if (dest !== undefined) Object.assign(error, { dest: `${dest}`, message: `${error.message} -> '${dest}'` });
  return error;
}

export function codedError(Class, code, message) {
  return Object.assign(new Class(message), { code });
}

/** Returns the error for a feature that the interpreter lacks. */
export function unsupported(feature) {
  return codedError(Error, 'ERR_FEATURE_UNAVAILABLE_ON_PLATFORM', `${feature} is not supported in Coracle`);
}

/** Returns a function that throws that error. */
export function rejects(feature) {
  // biome-ignore lint/complexity/useArrowFunction: the library also calls it as a constructor
  return function () {
    throw unsupported(feature);
  };
}
