// What the library reports about the machine and the process. The machine is the container.
import { native } from '../engine.js';
import { now } from '../loop.js';
import { availableMemory, identity, memoryBytes, process, totalMemory } from './process.js';

export function os() {
  const home = () => process.env.HOME ?? '/';
  return {
    // A process has one thread. Node.js also returns an empty list if it has no information about the CPUs.
    getAvailableParallelism: () => 1,
    getCPUs: () => [],
    getFreeMem: availableMemory,
    getHomeDirectory: home,
    getHostname: () => process.env.HOSTNAME ?? 'localhost',
    // WASI cannot list interfaces, but every pod has this one.
    getInterfaceAddresses: () => ['lo', '127.0.0.1', '255.0.0.0', 'IPv4', '00:00:00:00:00:00', true, -1],
    // Node.js also reports zeros on a system that has no load average.
    getLoadAvg() {},
    getOSInformation: () => ['WASI', '0.2', '0.2', 'wasm32'],
    getTotalMem: totalMemory,
    getUptime: () => now() / 1000,
    getUserInfo() {
      const { user: uid, group: gid } = identity();
      return { uid, gid, username: process.env.USER ?? (uid === 0 ? 'root' : `${uid}`), homedir: home(), shell: null };
    },
  };
}

export function v8({ binding }) {
  return {
    kHeapSpaces: [],
    updateHeapStatisticsBuffer() {
      const values = binding.heapStatisticsBuffer;
      values[binding.kTotalHeapSizeIndex] = memoryBytes();
      values[binding.kTotalPhysicalSizeIndex] = memoryBytes();
      values[binding.kUsedHeapSizeIndex] = native.qjs_get_allocated_size();
      values[binding.kHeapSizeLimitIndex] = totalMemory();
      values[binding.kTotalAvailableSize] = totalMemory() - native.qjs_get_allocated_size();
    },
  };
}
