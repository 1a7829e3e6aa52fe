import assert from 'node:assert/strict';
import { test } from 'node:test';
import { startCrons } from '../workers/crons.js';
import { createStore } from './support/memory-store.js';

/** Simulates replicas that share a store. `runs` has the scheduled time of each run. */
function simulate(context, expression, start) {
  context.mock.timers.enable({ apis: ['Date', 'setTimeout'], now: Date.parse(`${start}Z`) });
  const store = createStore();
  const runs = [];
  const record = ({ scheduledTime }) => runs.push(new Date(scheduledTime).toISOString().slice(0, 16));
  return {
    store,
    runs,
    startReplica: () => startCrons([expression], store, record),
    wait(minutes) {
      for (let minute = 0; minute < minutes; minute++) context.mock.timers.tick(60_000);
    },
  };
}

test('each occurrence runs in one replica', (context) => {
  const { runs, startReplica, wait } = simulate(context, '*/2 * * * *', '2030-01-01T00:00:30');
  const stopFirst = startReplica();
  startReplica();
  wait(4);
  startReplica();
  stopFirst();
  wait(2);
  assert.deepEqual(runs, ['2030-01-01T00:02', '2030-01-01T00:04', '2030-01-01T00:06']);
});

test('occurrences without a replica run late, or are reported', (context) => {
  const { runs, startReplica, wait } = simulate(context, '*/10 * * * *', '2030-01-01T00:05');
  const warn = context.mock.method(console, 'warn', () => {});
  startReplica()();
  wait(6);
  startReplica()();
  assert.deepEqual([runs, warn.mock.callCount()], [['2030-01-01T00:10'], 0]);

  wait(30);
  startReplica();
  startReplica();
  assert.deepEqual(runs.slice(1), ['2030-01-01T00:30', '2030-01-01T00:40']);
  assert.equal(warn.mock.callCount(), 1);
  assert.match(warn.mock.calls[0].arguments[0], /since 2030-01-01T00:20/);
});

test('an occurrence waits for an unavailable store', (context) => {
  const { store, runs, startReplica, wait } = simulate(context, '1 0 * * *', '2030-01-01T00:00');
  context.mock.method(console, 'error', () => {});
  startReplica();
  const update = context.mock.method(store, 'update', () => assert.fail('offline'));
  wait(3);
  update.mock.restore();
  wait(1);
  assert.deepEqual(runs, ['2030-01-01T00:01']);
});

// 1 January 2030 is a Tuesday.
for (const [expression, expected] of [
  ['0 0 * * 1', ['06', '13', '20', '27']],
  ['0 0 * * 6L', ['25']],
  ['0 0 LW * *', ['31']],
  ['0 0 2 * mon#2', ['02', '14']],
  ['0 0 20/5 * *', ['20', '25', '30']],
]) {
  test(`${expression} has Cloudflare's meaning`, (context) => {
    const { runs, startReplica, wait } = simulate(context, expression, '2030-01-01T00:00');
    startReplica();
    wait(30 * 24 * 60);
    const days = runs.map((time) => time.slice(8, 10));
    assert.deepEqual(days, expected);
  });
}

test('an invalid expression is named', () => {
  for (const expression of ['0 0 * * 0', '* * * * * *']) {
    assert.throws(() => startCrons([expression], createStore(), () => {}), /invalid cron trigger/);
  }
});
