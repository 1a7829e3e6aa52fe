// Adapts the engine's built-in objects to a snapshot, and to what programs expect of V8.
import { data, native, scratch, setCallback } from './engine.js';
import { rejects } from './errors.js';
import { host } from './host.js';
import { installIntl, timeZoneOffset } from './intl/index.js';
import { elapsedNanoseconds } from './loop.js';
import { installStackTraces } from './stack-traces.js';
import { installWeakReferences } from './weak-references.js';

const CLOCK_REALTIME = 0;
const RANDOM_BATCH = 256;

const readWallClock = native['wasi:clocks/wall-clock#now'];

export function installIntrinsics() {
  installStackTraces();
  installRandom();
  installAtomics();
  installWeakReferences();
  installIntl();
}

/** Connects `Date` to the host. */
export function startDate() {
  setCallback('clock_time_get', (clock, _precision, address) => {
    data.setBigUint64(address, clock === CLOCK_REALTIME ? wallClock() : elapsedNanoseconds(), true);
    return 0;
  });
  // The arguments are the two halves of a time in seconds.
  setCallback('host_get_timezone_offset', (high, low) => timeZoneOffset((high * 2 ** 32 + (low >>> 0)) * 1000) | 0);
}

/** Calls the host directly, because `Date.now` is frequent. */
function wallClock() {
  readWallClock(scratch);
  return data.getBigUint64(scratch, true) * 1_000_000_000n + BigInt(data.getUint32(scratch + 8, true));
}

/** The state of the engine's generator is in the snapshot, so every process would get the same numbers. */
function installRandom() {
  let pool = [];
  let index = 0;
  Math.random = function random() {
    if (index === pool.length) {
      pool = new Uint32Array(host('wasi:random/random').getRandomBytes(RANDOM_BATCH * 8).buffer);
      index = 0;
    }
    return ((pool[index++] >>> 11) * 2 ** 32 + pool[index++]) / 2 ** 53;
  };
}

/** The library requires the global. With one thread, every operation is atomic, and nothing can wake a waiter. */
function installAtomics() {
  const load = (array, index) => {
    if (array[index] === undefined) throw new RangeError('invalid atomic access index');
    return array[index];
  };
  const update = (combine) => (array, index, operand, replacement) => {
    const previous = load(array, index);
    array[index] = combine(previous, operand, replacement);
    return previous;
  };
  const value = {
    load,
    add: update((previous, operand) => previous + operand),
    and: update((previous, operand) => previous & operand),
    compareExchange: update((previous, expected, replacement) => (previous === expected ? replacement : previous)),
    exchange: update((_previous, operand) => operand),
    or: update((previous, operand) => previous | operand),
    sub: update((previous, operand) => previous - operand),
    xor: update((previous, operand) => previous ^ operand),
    store(array, index, operand) {
      value.exchange(array, index, operand);
      return operand;
    },
    notify: () => 0,
    wait: rejects('Atomics.wait'),
    waitAsync: rejects('Atomics.waitAsync'),
  };
  Object.defineProperty(globalThis, 'Atomics', { value, writable: true, configurable: true });
}
