// Checks its bindings against the real stores. `GET /check` responds with "ok", or with the failed assertion.
import { env } from 'cloudflare:workers';
import assert from 'node:assert/strict';

const { GREETING, LIMITS, CACHE, DB, ASSETS } = env;

export default {
  async fetch(request) {
    if (!request.url.endsWith('/check')) return new Response(request.url);
    try {
      assert.deepEqual([GREETING, LIMITS], ['hello', { pages: 3 }]);
      await checkAssets();
      await checkKv();
      await checkD1();
      return new Response('ok');
    } catch (error) {
      return new Response(`${error}\n${error.stack}`);
    }
  },
  scheduled() {},
};

async function checkAssets() {
  const response = await ASSETS.fetch('https://assets.invalid/about');
  assert.deepEqual([await response.text(), response.headers.get('x-frame-options')], ['<h1>About</h1>\n', 'DENY']);
}

async function checkKv() {
  await CACHE.put('b', new Uint8Array([0, 255]), { metadata: { size: 2 }, expirationTtl: 60 });
  await CACHE.put('a', 'Zoë');
  assert.equal(await CACHE.get('a'), 'Zoë');
  assert.deepEqual([...new Uint8Array(await CACHE.get('b', 'arrayBuffer'))], [0, 255]);

  const { keys } = await CACHE.list();
  assert.deepEqual([keys.length, keys[0], keys[1].metadata], [2, { name: 'a' }, { size: 2 }]);
  await CACHE.delete('a');
  assert.equal(await CACHE.get('a'), null);
  await assert.rejects(CACHE.put('large', new Uint8Array(2 << 20)), /failed to write key-value store.*limit/);
}

async function checkD1() {
  assert.deepEqual(await DB.prepare('SELECT name FROM d1_migrations ORDER BY id').raw(), [
    ['2_notes.sql'],
    ['10_seed.sql'],
  ]);

  const add = DB.prepare('INSERT INTO notes (text) VALUES (?) RETURNING id');
  await assert.rejects(
    DB.batch([add.bind('second'), add.bind('first; note')]),
    /D1_ERROR: UNIQUE constraint failed: notes.text: SQLITE_CONSTRAINT/,
  );
  const { results, meta } = await add.bind('second').run();
  assert.deepEqual([results, meta.last_row_id, meta.changes, meta.changed_db], [[{ id: 2 }], 2, 2, true]);
  await DB.exec('DELETE FROM notes WHERE id = 2');
  assert.equal(await DB.prepare('SELECT count(*) AS count FROM log').first('count'), 1);

  const values = await DB.prepare('SELECT ?2 AS a, ?1 AS a').bind(true, [1, 2]).raw({ columnNames: true });
  assert.deepEqual(values, [
    ['a', 'a'],
    [[1, 2], 1],
  ]);
  await assert.rejects(DB.prepare('SELECT ?').all(), /Wrong number of parameter bindings/);
  await assert.rejects(DB.prepare('BEGIN').run(), /BEGIN is not supported/);
}
