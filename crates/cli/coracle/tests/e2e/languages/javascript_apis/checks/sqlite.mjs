// Checks `node:sqlite`.
import assert from 'node:assert/strict';
import { Database } from 'node:sqlite';

const db = new Database('/data/other.db');
checkValues(db);
checkTransactions(db);
checkErrors(db);
checkDifferences(db);

const statement = db.prepare('SELECT 1');
db.close();
assert.throws(() => statement.get(), { code: 'ERR_INVALID_STATE' });

function checkValues(db) {
  const values = [null, 1.5, -(2n ** 63n), 'Zoë\0😀', new Uint8Array([0, 255])];
  const select = db.prepare('SELECT ?, ?, ?, ?, ?', { returnArrays: true, readBigInts: true });
  assert.deepEqual(select.all(...values), [values]);
  select.setReadBigInts(false);
  assert.throws(() => select.get(...values), { code: 'ERR_OUT_OF_RANGE' });

  const named = db.prepare('SELECT :a AS a, ? AS b, $c AS c, :a AS d, ? AS e');
  assert.deepEqual(named.get({ a: 1, $c: 3 }, 2), { __proto__: null, a: 1, b: 2, c: 3, d: 1, e: null });
  assert.throws(() => named.get({ f: 1 }), /Unknown named parameter 'f'/);
  assert.throws(() => named.get(1, 2, 3), { errcode: 25 });
  assert.throws(() => named.get(Symbol()), { code: 'ERR_INVALID_ARG_TYPE' });

  const converted = db.prepare('SELECT ?, ?, ?', { returnArrays: true });
  assert.deepEqual(converted.get(new ArrayBuffer(1), true, undefined), [new Uint8Array(1), 1, null]);
  converted.close();
  assert.throws(() => converted.get(), { code: 'ERR_INVALID_STATE' });

  const rows = db.prepare('VALUES (1), (2)');
  assert.equal(rows.columns()[0].name, 'column1');
  assert.deepEqual(
    Array.from(rows.iterate(), (row) => row.column1),
    [1, 2],
  );
}

function checkTransactions(db) {
  db.exec('DROP TABLE IF EXISTS items; CREATE TABLE items (name UNIQUE ON CONFLICT ROLLBACK); BEGIN');
  const add = db.prepare('INSERT INTO items VALUES (?)');
  assert.deepEqual(add.run('a'), { changes: 1, lastInsertRowid: 1 });
  assert.equal(db.isTransaction, true);
  assert.throws(() => add.run('a'), { code: 'ERR_SQLITE_ERROR', errcode: 2067, errstr: 'constraint failed' });
  assert.equal(db.isTransaction, false);
  assert.equal(db.prepare('SELECT * FROM items').get(), undefined);
}

function checkErrors(db) {
  assert.throws(() => db.prepare('SELECT * FORM items'), { errcode: 1, message: 'near "FORM": syntax error' });
  assert.throws(() => db.prepare('SELECT * FROM missing'), { message: 'no such table: missing' });
}

function checkDifferences(db) {
  assert.equal(db.prepare('PRAGMA journal_mode = WAL').get().journal_mode, 'truncate');
  assert.throws(() => db.exec('PRAGMA writable_schema = ON'), { errcode: 23, message: /writable_schema/ });
  assert.throws(() => db.function('one', () => 1), /Database.function/);
  assert.throws(() => new Database(':memory:'), /in-memory/);
  assert.throws(() => new Database('other.db'), { errcode: 14, message: /expected NAME or \/data\/NAME.db/ });
}
