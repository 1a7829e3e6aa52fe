// Uses every method of `coracle:kv` and `coracle:sqlite`. The test also checks this file with tsc.
import { openStore } from 'coracle:kv';
import { openDatabase } from 'coracle:sqlite';

const store = openStore();
const db = openDatabase();

function same<T>(actual: T, expected: NoInfer<T>) {
  const show = (value: T) => JSON.stringify(value, (_, item) => (typeof item === 'bigint' ? `${item}n` : item));
  if (show(actual) !== show(expected)) throw new Error(`got ${show(actual)}, expected ${show(expected)}`);
}

function fails(action: () => unknown, message: string) {
  try {
    action();
  } catch (error) {
    if (String(error).includes(message)) return;
    throw error;
  }
  throw new Error(`expected the error: ${message}`);
}

export function keyValue() {
  same([store.get('a'), store.getBytes('a'), store.getJson('a'), store.has('a')], [null, null, null, false]);
  for (const text of ['', '\uFEFFZoë']) {
    store.set('a', text);
    same(store.get('a'), text);
  }
  store.set('b', new Uint8Array([1, 255, 3]).subarray(1));
  same(store.getBytes('b'), new Uint8Array([255, 3]));
  store.setJson('b', { n: 1 });
  same(store.getJson<{ n: number }>('b')?.n, 1);
  same([store.increment('c'), store.increment('c', -3), store.increment('c', 2n ** 60n)], [1, -2, 2n ** 60n - 2n]);
  const conflictOnce = (current: string | null) => {
    if (current === null) store.set('d', 'other');
    return `${current}!`;
  };
  same([store.update('d', conflictOnce), store.get('d')], ['other!', 'other!']);
  same([...store.keys()].sort(), ['a', 'b', 'c', 'd']);
  for (const key of store.keys()) store.delete(key);
  same([...store.keys()], []);
  fails(() => openStore('a b').get('a'), 'failed to read key-value store "a b": no such store');
  // @ts-expect-error
  fails(() => store.set('a', {}), 'invalid value');
  // @ts-expect-error
  fails(() => store.set('a', '', { expirationTtl: 1 }), 'not supported');
}

export function sqlite() {
  const values = [null, -1, 1.5, -(2n ** 63n), 'Zoë', new Uint8Array([0, 255])];
  same(db.values('SELECT ?, ?, ?, ?, ?, ?, ?', ...values, true), [[...values, 1]]);
  db.run('DROP TABLE IF EXISTS notes');
  db.run('CREATE TABLE notes (text UNIQUE)');
  const add = (text: string) => db.run('INSERT INTO notes VALUES (?)', text);
  same(db.get('SELECT * FROM notes'), null);
  same(db.transaction(() => add('a')), { changes: 1, lastInsertRowid: 1 });
  fails(() => db.transaction(() => ['b', 'a'].map(add)), 'UNIQUE constraint failed');
  // @ts-expect-error
  fails(() => db.transaction(async () => add('c')), 'synchronous');
  // @ts-expect-error
  fails(() => db.get('SELECT ?', undefined), 'invalid value');
  fails(() => db.get('SELECT ?', 2n ** 63n), 'invalid integer');
  db.run('BEGIN');
  add('never committed');
}

/** Runs in a later request than `sqlite`. */
export function rolledBack() {
  same(db.transaction(() => db.all<{ text: string }>('SELECT * FROM notes')), [{ text: 'a' }]);
}
