// The order of callbacks, and the engine's differences from V8 that the runtime hides.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs';
import { monitorEventLoopDelay } from 'node:perf_hooks';
import { setTimeout as delay } from 'node:timers/promises';

const order = [];
await new Promise((resolve) =>
  readFile(import.meta.filename, () => {
    setTimeout(resolve, 20);
    setTimeout(() => order.push('timer'));
    setImmediate(() => order.push('immediate'));
    queueMicrotask(() => order.push('microtask'));
    process.nextTick(() => order.push('tick'));
  }),
);
assert.deepEqual(order, ['tick', 'microtask', 'immediate', 'timer']);

const delays = monitorEventLoopDelay({ resolution: 1 });
const before = process.cpuUsage();
delays.enable();
for (const end = Date.now() + 60; Date.now() < end; );
await delay(20);
delays.disable();
assert.ok(delays.max > 50e6 && delays.min < delays.max && process.cpuUsage(before).user > 0);
assert.ok(performance.eventLoopUtilization().idle > 0);

const rejection = new Error('unhandled');
Promise.reject(rejection);
assert.equal((await once(process, 'unhandledRejection'))[0], rejection);

setImmediate(() => assert.fail('uncaught'));
assert.equal((await once(process, 'uncaughtException'))[0].message, 'uncaught');

// The engine alone would free the target at once.
const reference = new WeakRef({ a: 1 });
assert.deepEqual(reference.deref(), { a: 1 });
for (let turn = 0; turn < 3; turn++) {
  for (let count = 0; count < 300; count++) new WeakRef({});
  await delay(1);
}
assert.equal(reference.deref(), undefined);

// Each of these must reach the engine's limit before that of Wasmtime, which would trap.
const recurse = () => [0].map(recurse);
const nested = (open, close) => open.repeat(100_000) + close.repeat(100_000);
let deep = [];
for (let depth = 0; depth < 100_000; depth++) deep = [deep];
const getter = {
  get value() {
    return this.value;
  },
};
for (const overflow of [
  recurse,
  () => getter.value,
  () => JSON.parse(nested('[', ']')),
  () => JSON.stringify(deep),
  () => deep.flat(Infinity),
  () => new Function(nested('(', ')')),
  () => new Function(nested('{', '}')),
  () => new RegExp(nested('(?:', ')')),
]) {
  assert.throws(overflow, /stack/);
}
deep = undefined;

class Named extends Error {
  name = 'Named';
}
function create() {
  return new Named('message');
}
assert.match(create().stack, /^Named: message\n(.*\n)? {4}at create \(file:.*event-loop\.mjs:\d+:\d+\)/);
const plain = {};
assert.throws(() => {
  throw plain;
});
assert.deepEqual(Reflect.ownKeys(plain), []);

// The heap follows the memory limit of the pod.
assert.equal(JSON.parse(`[${'{"id":1,"tags":["a","b"],"at":{"x":1}},'.repeat(200_000)}0]`).length, 200_001);
