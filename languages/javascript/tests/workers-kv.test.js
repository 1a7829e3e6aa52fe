import assert from 'node:assert/strict';
import { test } from 'node:test';
import { KvNamespace } from '../workers/kv.js';
import { Store } from '../workers/store.js';
import { createHost, createStore } from './support/memory-store.js';

test('plain values are stored unchanged, and no value is mistaken for a header', async () => {
  const values = new Map();
  const kv = new KvNamespace(createStore(values));
  await kv.put('plain', 'Zoë');
  assert.equal(Buffer.from(values.get('plain')).toString(), 'Zoë');

  await kv.put('described', '[1]', { metadata: { lines: 'a\nb' } });
  const { value, metadata } = await kv.getWithMetadata('described', 'json');
  assert.deepEqual([value, metadata], [[1], { lines: 'a\nb' }]);

  await kv.put('copy', values.get('described'));
  assert.deepEqual(new Uint8Array(await kv.get('copy', 'arrayBuffer')), values.get('described'));
});

test('keys are listed once, in the order of their bytes', async () => {
  const kv = new KvNamespace(createStore());
  const names = ['k', 'k/1', 'k/10', 'k/2', 'ké', 'k\uffee', 'k😀'];
  for (const name of ['a', ...names, 'z']) await kv.put(name, '');

  const pages = [];
  let page;
  do {
    page = await kv.list({ prefix: 'k', limit: 3, cursor: page?.cursor });
    pages.push(page.keys.map(({ name }) => name));
  } while (!page.list_complete);
  assert.deepEqual(pages, [names.slice(0, 3), names.slice(3, 6), names.slice(6)]);
});

test('expired keys are hidden, and later writes delete them', async (context) => {
  context.mock.timers.enable({ apis: ['Date'], now: 1_000_000 });
  const values = new Map();
  const kv = new KvNamespace(createStore(values));
  await kv.put('old', 'a', { expirationTtl: 60 });
  await kv.put('permanent', 'b');

  context.mock.timers.tick(59_999);
  assert.deepEqual((await kv.list()).keys, [{ name: 'old', expiration: 1060 }, { name: 'permanent' }]);
  context.mock.timers.tick(1);
  assert.equal(await kv.get('old'), null);
  assert.deepEqual((await kv.list()).keys, [{ name: 'permanent' }]);

  await kv.put('new', 'c', { expiration: 2000 });
  assert.deepEqual([...values.keys()], ['permanent', 'new']);
});

test('deleting an expired key does not lose the write of another replica', async (context) => {
  context.mock.timers.enable({ apis: ['Date'], now: 1_000_000 });
  const values = new Map();
  const other = new KvNamespace(createStore(values));
  await other.put('session', 'old', { expirationTtl: 60 });
  context.mock.timers.tick(60_000);

  const host = createHost(values);
  const deleted = new Promise((resolve) => {
    host.bucket.delete = resolve;
  });
  await new KvNamespace(new Store(host, 'test')).put('trigger', '', { expirationTtl: 60 });
  const write = other.put('session', 'new');
  await new Promise(setImmediate);
  values.delete(await deleted);

  await write;
  assert.equal(await other.get('session'), 'new');
});

test('invalid arguments and store errors are reported', async () => {
  const kv = new KvNamespace(createStore());
  await assert.rejects(kv.put('a', {}), /accepts only strings/);
  await assert.rejects(kv.put('a', '', { expirationTtl: 59 }), /must be at least 60/);
  await assert.rejects(kv.get('é'.repeat(257)), /414 UTF-8 encoded length of 514/);
  await assert.rejects(kv.get('a', 'constructor'), /Unknown response type/);

  const open = () => {
    throw Object.assign(new Error(), { payload: { tag: 'no-such-store' } });
  };
  const missing = new KvNamespace(new Store({ open }, 'a b'));
  await assert.rejects(missing.get('a'), { message: 'failed to read key-value store "a b": no such store' });
});
