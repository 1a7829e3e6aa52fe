// AsyncLocalStorage, with work of several contexts interleaved.
import assert from 'node:assert/strict';
import { AsyncLocalStorage, createHook } from 'node:async_hooks';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import net from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';

const storage = new AsyncLocalStorage();
const server = createServer((_, response) => response.end()).listen(0);
await once(server, 'listening');

// Another context settles these.
const shared = delay(5);
const callbacks = [];
const scheduler = setInterval(() => storage.run('other', () => callbacks.splice(0).forEach((callback) => callback())), 1);
class Subclass extends Promise {}

const waits = {
  value: () => 1,
  shared: () => shared,
  thenable: () => ({ then: (resolve) => callbacks.push(resolve) }),
  subclass: () => new Subclass((resolve) => callbacks.push(resolve)),
  rejection: () => new Promise((_, reject) => callbacks.push(reject)),
  timer: () => delay(1),
  file: () => readFile(import.meta.filename),
  fetch: async () => (await fetch(`http://localhost:${server.address().port}`)).text(),
};
async function* generate() {
  yield storage.getStore();
  await delay(1);
  yield storage.getStore();
}
async function work(store) {
  for (const [name, wait] of Object.entries(waits)) {
    try {
      await wait();
    } catch {
      assert.equal(name, 'rejection');
    }
    assert.equal(storage.getStore(), store, name);
  }
  for await (const seen of generate()) assert.deepEqual([seen, storage.getStore()], [store, store]);
  assert.equal(await shared.then(() => storage.getStore()), store);
  assert.equal(await (async () => ({ then: (resolve) => resolve(storage.getStore()) }))(), store);
}
await Promise.all([storage.run('a', work, 'a'), storage.run('b', work, 'b'), work(undefined)]);
assert.equal(storage.getStore(), undefined);

// Reading `constructor` must not pass a store to an unrelated job.
const inspected = Promise.withResolvers();
storage.run('a', () => inspected.promise.constructor);
const later = new Promise((resolve) => {
  setImmediate(inspected.resolve);
  setImmediate(() => storage.run('b', async () => resolve((await null) ?? storage.getStore())));
});
assert.equal(await later, 'b');

// A store that a handler enters must not reach the next connection, or the next pipelined request.
const inherited = [];
function enterStore() {
  inherited.push(storage.getStore());
  storage.enterWith('previous');
}
const entering = createServer((_, response) => response.end(enterStore())).on('connection', enterStore);
await once(entering.listen(0).unref(), 'listening');
const requests = 'GET / HTTP/1.1\r\nHost: a\r\n\r\n'.repeat(2);
await Promise.all([1, 2].map(() => once(net.connect(entering.address().port, '127.0.0.1').end(requests).resume(), 'close')));
assert.deepEqual(inherited, Array(6).fill(undefined));

storage.run('a', () => Promise.resolve(Promise.reject(new Error('unhandled'))));
assert.equal((await once(process, 'unhandledRejection'))[0].message, 'unhandled');
assert.throws(() => createHook({ init() {} }).enable(), /async_hooks.createHook is not supported/);

clearInterval(scheduler);
server.close();
