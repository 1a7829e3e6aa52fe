// Compares the runtime's `Headers` with those of Node.js.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Headers } from '../runtime/headers.js';

const INITIAL = [
  ['X-Tag', ' red\t'],
  ['Vary', 'x-tag'],
  ['x-tag', 'blue'],
  ['Set-Cookie', 'a=1'],
  ['Set-Cookie', 'b=2'],
];

for (const [method, ...parameters] of [
  ['get', 'X-TAG'],
  ['get', 'absent'],
  ['has', 'red'],
  ['append', 'Age', 3],
  ['set', 'x-tag', 'green'],
  ['delete', 'x-tag'],
  ['getSetCookie'],
]) {
  test(`${method}(${parameters}) behaves as in Node.js`, () => {
    const actual = new Headers(INITIAL);
    const expected = new globalThis.Headers(INITIAL);
    assert.deepEqual(actual[method](...parameters), expected[method](...parameters));
    assert.deepEqual([...actual], [...expected]);
  });
}

test('rejects invalid names, values and pairs', () => {
  for (const init of [null, { 'two words': '' }, { note: 'a\r\nadmin: 1' }, { price: '5 €' }, [['name']], ['ab']]) {
    assert.throws(() => new Headers(init), TypeError);
  }
});

test('a copy is independent of the original', () => {
  const original = new Headers(INITIAL);
  new Headers(original).delete('vary');
  assert.ok(original.has('vary'));
});
