import assert from 'node:assert/strict';
import { test } from 'node:test';
import { WorkerEntrypoint, waitUntil } from '../workers/cloudflare-workers.js';
import { createContext, finishTasks } from '../workers/context.js';
import { addEventListener, findHandler } from '../workers/handlers.js';

test('handlers are methods of an object or a class, or else listeners', () => {
  const call = (exported) => findHandler({ default: exported }, 'fetch')?.('request', 'env', createContext());
  const object = {
    name: 'object',
    fetch(request, env) {
      return [this.name, request, env];
    },
  };
  class Entrypoint extends WorkerEntrypoint {
    fetch(request) {
      return [request, this.env];
    }
  }
  assert.deepEqual(call(object), ['object', 'request', 'env']);
  assert.deepEqual(call(Entrypoint), ['request', 'env']);
  assert.equal(findHandler({ default: Entrypoint }, 'scheduled'), undefined);
  assert.equal(call({}), undefined);

  addEventListener('fetch', () => {});
  addEventListener('fetch', (event) => event.respondWith(event.request));
  addEventListener('fetch', () => assert.fail());
  assert.equal(call(undefined), 'request');
});

test('a stopping process waits for tasks that other tasks add, and logs failures', async (context) => {
  const log = context.mock.method(console, 'error', () => {});
  const nextTurn = () => new Promise(setImmediate);
  waitUntil(nextTurn().then(() => waitUntil(nextTurn().then(() => assert.fail()))));
  await finishTasks();
  assert.equal(log.mock.callCount(), 1);
});
