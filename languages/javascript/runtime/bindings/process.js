// The `process` object, and the bindings for its methods, its user and its signals.
import facts from 'build:facts';
import { native } from '../engine.js';
import { Errno, UV, errnoOf, rejects, systemError } from '../errors.js';
import { host } from '../host.js';
import { Watcher, defer, elapsedNanoseconds, now } from '../loop.js';
import { encodeUtf8 } from '../text.js';
import { privateSymbols, symbols } from './defaults.js';
import { files } from './fs/files.js';
import { readText, realPath, state, statPath } from './fs/paths.js';
import { activeSockets } from './net/tcp.js';
import { commandLine, parseEnv } from './options.js';

const PAGE_BYTES = 65536;
const SIGTERM = 15;
const EXIT_SIGNAL_BASE = 128;
const EXIT_ABORT = 134;
const PID = 1;
/** The size of the address space that the engine uses. */
const MEMORY_BYTES_MAX = 2 ** 31;

/** Whether the process is exiting, its exit code, and whether that has been set. */
export const exitInfo = new Int32Array(3);
const variables = {};
const signalHandlers = new Map();

export const process = Object.assign(Object.create(Object.create(Object.prototype)), {
  title: 'node',
  version: `v${facts.versions.node}`,
  versions: { ...facts.versions },
  arch: 'wasm32',
  platform: 'linux',
  release: { name: 'node' },
  pid: PID,
  ppid: 0,
  execPath: '/usr/bin/node',
  argv: [],
  execArgv: [],
  // As in the operating system, values are strings.
  env: new Proxy(variables, { set: (target, name, value) => Reflect.set(target, name, `${value}`) }),
});
process[privateSymbols.exit_info_private_symbol] = exitInfo;

export const writeError = (text) => files.get(2).write(encodeUtf8(`${text}\n`));
export const exit = (code) => host('wasi:cli/exit').exitWithCode(code & 0xff);
export const memoryBytes = () => native.memory_pages() * PAGE_BYTES;

/** Reads what the snapshot cannot contain. */
export function startProcess() {
  const environment = host('wasi:cli/environment');
  Object.assign(variables, { HOME: '/', NODE_ENV: 'production' }, Object.fromEntries(environment.getEnvironment()));
  state.cwd = environment.initialCwd() ?? '/';
}

/** Returns a file of the container's cgroup, or nothing outside a container. */
export function readCgroup(name) {
  try {
    return readText(`/sys/fs/cgroup/${name}`);
  } catch (error) {
    if (errnoOf(error) !== UV.ENOENT) throw systemError(errnoOf(error), 'open', `/sys/fs/cgroup/${name}`);
  }
}

/** The container's memory limit in bytes, or 0 if it has none. */
const memoryLimit = () => Number(readCgroup('memory.max')) || 0;
export const totalMemory = () => memoryLimit() || MEMORY_BYTES_MAX;
export const availableMemory = () => Math.max(0, totalMemory() - memoryBytes());

/** Sets the variables in a `.env` file that are not set yet. */
export function loadEnvFile(...paths) {
  const loaded = {};
  for (const path of paths) {
    try {
      Object.assign(loaded, parseEnv(readText(path)));
    } catch (error) {
      throw systemError(errnoOf(error), 'open', path);
    }
  }
  Object.assign(variables, { ...loaded, ...variables });
}

export function processMethods({ binding, internalBinding }) {
  const { hrtimeBuffer } = binding;
  const hrtimeBigInt = new BigUint64Array(hrtimeBuffer.buffer, 0, 1);
  return {
    abort: () => exit(EXIT_ABORT),
    availableMemory,
    constrainedMemory: memoryLimit,
    // The host counts the time of the whole container, and does not separate system time.
    cpuUsage: (values) => values.set([/usage_usec (\d+)/.exec(readCgroup('cpu.stat'))[1], 0]),
    cwd: () => state.cwd,
    dlopen: (_module, path) => rejects(`the native add-on ${path}`)(),
    hrtimeBigInt: () => (hrtimeBigInt[0] = elapsedNanoseconds()),
    loadEnvFile: (path = '.env') => loadEnvFile(path),
    patchProcessObject: () => Object.assign(process, commandLine),
    reallyExit: exit,
    rss: memoryBytes,
    setEmitWarningSync: () => {},
    uptime: () => now() / 1000,
    _getActiveHandles: () => activeSockets().map((socket) => socket[symbols.owner_symbol]),
    // File operations complete at once.
    _getActiveRequests: () => [],
    _rawDebug: writeError,

    chdir(path) {
      try {
        if (statPath(path, true).type !== 'directory') throw new Errno('ENOTDIR');
        state.cwd = realPath(path);
      } catch (error) {
        throw systemError(errnoOf(error), 'chdir', state.cwd, path);
      }
    },
    getActiveResourcesInfo() {
      const { immediateInfo, timeoutInfo } = internalBinding('timers');
      const sockets = activeSockets().map((socket) => (socket.onconnection ? 'TCPServerWrap' : 'TCPSocketWrap'));
      return [
        ...sockets,
        ...new Array(timeoutInfo[0]).fill('Timeout'),
        ...new Array(immediateInfo[1]).fill('Immediate'),
      ];
    },
    hrtime() {
      const time = Number(elapsedNanoseconds());
      hrtimeBuffer[1] = time / 1e9;
      hrtimeBuffer[2] = time % 1e9;
    },
    memoryUsage(values) {
      values.set([memoryBytes(), memoryBytes(), native.qjs_get_allocated_size(), 0, 0]);
    },
    umask(mask) {
      const previous = state.umask;
      state.umask = mask ?? previous;
      return previous;
    },
    _kill(pid, signal) {
      if (pid !== PID) return UV.ESRCH;
      if (signalHandlers.has(signal)) defer(signalHandlers.get(signal));
      else if (signal !== 0) exit(EXIT_SIGNAL_BASE + signal);
      return 0;
    },
  };
}

export const identity = () => host('coracle:permissions/permissions').ownIdentity();

export function credentials() {
  return {
    getegid: () => identity().group,
    geteuid: () => identity().user,
    getgid: () => identity().group,
    getgroups: () => identity().groups,
    getuid: () => identity().user,
    getTempDir: () => (variables.TMPDIR || variables.TMP || variables.TEMP)?.replace(/(.)\/$/, '$1'),
    safeGetenv: (name) => variables[name],
  };
}

/** The only signal from outside is SIGTERM, when the container stops. Without a handler, the host ends the process. */
export function signalWrap() {
  let stopWatcher;

  function watchForStop() {
    stopWatcher = new Watcher(host('coracle:lifecycle/stop').subscribe(), () => {
      stopWatcher.close();
      if (signalHandlers.has(SIGTERM)) signalHandlers.get(SIGTERM)();
      else exit(EXIT_SIGNAL_BASE + SIGTERM);
    });
    stopWatcher.start().setReferenced(false);
  }

  class Signal {
    #number;

    start(number) {
      this.#number = number;
      signalHandlers.set(number, () => this.onsignal(number));
      if (number === SIGTERM && !stopWatcher) watchForStop();
      return 0;
    }

    close() {
      signalHandlers.delete(this.#number);
    }

    unref() {}
  }
  return { Signal };
}
