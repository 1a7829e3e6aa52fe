// A check for each Node.js module and global in docs/reference/javascript.md. See context.js for `node:async_hooks`.
import assert from 'node:assert';
import strict from 'node:assert/strict';
import * as buffer from 'node:buffer';
import * as crypto from 'node:crypto';
import { channel } from 'node:diagnostics_channel';
import { EventEmitter, once } from 'node:events';
import fs from 'node:fs';
import { readFile } from 'node:fs/promises';
import path from 'path';
import posix from 'node:path/posix';
import win32 from 'node:path/win32';
import { env } from 'node:process';
import querystring from 'node:querystring';
import { PassThrough, Readable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { pipeline } from 'node:stream/promises';
import * as web from 'node:stream/web';
import { StringDecoder } from 'node:string_decoder';
import timers from 'node:timers';
import { setTimeout as delay } from 'node:timers/promises';
import url from 'node:url';
import util from 'node:util';
import { isDate } from 'node:util/types';

export default {
  Buffer: () => Buffer.from('ë?>').toString('base64url') === 'w6s_Pg',
  global: () => global === globalThis,
  process: () => process.env.GREETING === 'hi' && new Promise((resolve) => process.nextTick(resolve, true)),
  setImmediate: () => new Promise((resolve) => setImmediate(resolve, true)),
  'node:assert': () => assert.throws(() => assert.deepEqual([1], [2]), { code: 'ERR_ASSERTION' }) ?? true,
  'node:assert/strict': () => strict.notEqual(1, '1') ?? true,
  'node:buffer': () => buffer.Buffer === Buffer,
  async 'node:crypto'() {
    const start = (bytes) => Buffer.from(bytes).toString('hex', 0, 4);
    strict.equal(start(crypto.createHash('sha512').update('abc').digest()), 'ddaf35a1');
    strict.equal(start(crypto.createHmac('sha256', '').digest()), 'b613679a');
    strict.equal(start(crypto.pbkdf2Sync('password', 'salt', 2, 20, 'sha1')), 'ea6c014d');
    strict.equal(start(crypto.hkdfSync('sha256', Buffer.alloc(22, 11), '', '', 42)), '8da4e775');
    strict.equal(start(await util.promisify(crypto.scrypt)('', '', 64, { N: 16, r: 1 })), '77d65762');
    return !crypto.timingSafeEqual(crypto.randomBytes(16), crypto.randomBytes(16));
  },
  'node:diagnostics_channel': () =>
    new Promise((resolve) => {
      channel('a').subscribe(resolve);
      channel('a').publish(true);
    }),
  async 'node:events'() {
    const emitter = new EventEmitter();
    queueMicrotask(() => emitter.emit('a', true));
    return (await once(emitter, 'a'))[0];
  },
  async 'node:fs'() {
    fs.mkdirSync('/tmp/a/b', { recursive: true });
    fs.writeFileSync('/tmp/a/b/c', 'ë', { flush: true });
    fs.renameSync('/tmp/a/b/c', '/tmp/a/b/d');
    strict.deepEqual([fs.readdirSync('/tmp/a/b'), fs.statSync('/tmp/a/b/d').size], [['d'], 2]);
    strict.equal(await text(fs.createReadStream('/tmp/a/b/d')), 'ë');
    fs.unlinkSync('/tmp/a/b/d');
    strict.throws(() => fs.readFileSync('/tmp/a/b/d'), { code: 'ENOENT' });
    return fs.readFileSync(new URL('../static/a.txt', import.meta.url), 'utf8') === 'asset';
  },
  'node:fs/promises': async () => (await readFile('static/a.txt', 'utf8')) === 'asset',
  'node:path': () => path.resolve('a', '../b') === '/b',
  'node:path/posix': () => posix.join('a', 'b') === 'a/b',
  'node:path/win32': () => win32.join('a', 'b') === 'a\\b',
  'node:process': () => env === process.env,
  'node:querystring': () => querystring.parse('a=%C3%AB').a === 'ë',
  'node:stream': async () => (await new Response(Readable.toWeb(Readable.from([Buffer.from('a')]))).text()) === 'a',
  'node:stream/consumers': async () => (await text(Readable.from(['a', 'b']))) === 'ab',
  'node:stream/promises': async () => (await pipeline(Readable.from(['a']), new PassThrough(), text)) === 'a',
  'node:stream/web': () => web.CompressionStream === CompressionStream && web.TextDecoderStream === TextDecoderStream,
  'node:string_decoder': () => new StringDecoder().write(Buffer.from([97, 0xc3])) === 'a',
  'node:timers': () => new Promise((resolve) => timers.setTimeout(resolve, 0, true)),
  'node:timers/promises': () => delay(0, true),
  'node:url': () => url.parse('/a?b=c', true).query.b === 'c' && url.fileURLToPath('file:///a%20b') === '/a b',
  'node:util': () => util.format('%d', 1, { a: [2] }) === '1 { a: [ 2 ] }',
  'node:util/types': () => isDate(new Date()),
  'node:child_process': () => import('node:child_process'),
  'node:http': () => import('node:http'),
  'node:https': () => import('node:https'),
  'node:net': () => import('node:net'),
  'node:os': () => import('node:os'),
  'node:sqlite': () => import('node:sqlite'),
  'node:tls': () => import('node:tls'),
  'node:worker_threads': () => import('node:worker_threads'),
  'node:zlib': () => import('node:zlib'),
};
