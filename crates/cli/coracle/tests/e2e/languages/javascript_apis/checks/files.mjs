// node:fs.
import assert from 'node:assert/strict';
import fs from 'node:fs';
import promises from 'node:fs/promises';
import { pipeline } from 'node:stream/promises';

assert.equal(process.env.HOME, '/');
process.chdir(fs.mkdtempSync('/tmp/files-'));
fs.mkdirSync('a/b', { recursive: true });
fs.writeFileSync('a/b/secret', 'ë', { mode: 0o600, flush: true });
await promises.appendFile('a/b/secret', '!');
assert.equal(fs.readFileSync('a/b/secret', 'utf8'), 'ë!');
const { mode, size } = fs.statSync('a/b/secret');
assert.deepEqual([mode, size], [0o100600, 3]);

const file = await promises.open('a/b/secret', 'r+');
await file.write('?', 2);
assert.equal(await file.readFile('utf8'), 'ë?');
await file.close();

const large = Buffer.alloc(3 << 20, 'abcde');
fs.writeFileSync('a/large', large);
await pipeline(fs.createReadStream('a/large'), fs.createWriteStream('a/copy'));
assert.ok((await promises.readFile('a/copy')).equals(large));
const parts = [Buffer.alloc(2 << 20), Buffer.alloc(2 << 20)];
assert.equal(fs.readvSync(fs.openSync('a/large'), parts, 0), large.length);
assert.ok(Buffer.concat(parts, large.length).equals(large));

fs.symlinkSync('a/b', 'link');
assert.equal(await promises.realpath('link/secret'), `${process.cwd()}/a/b/secret`);
fs.utimesSync('a/copy', 1, 2.5);
assert.equal(fs.statSync('a/copy').mtimeMs, 2500);
fs.cpSync('a', 'c', { recursive: true });
assert.deepEqual(fs.readdirSync('c', { recursive: true }).sort(), ['b', 'b/secret', 'copy', 'large']);
await promises.cp('a/b', 'c/d', { recursive: true });
const entries = await promises.readdir('c', { recursive: true, withFileTypes: true });
const secrets = entries.filter(({ name }) => name === 'secret');
assert.deepEqual(secrets.map(({ parentPath }) => parentPath), ['c/b', 'c/d']);
fs.rmSync('c', { recursive: true });

const temporary = await promises.mkstemp('temporary-');
await temporary.handle.writeFile('a');
await temporary.handle.close();
assert.equal(await promises.readFile(temporary.path, 'utf8'), 'a');
await assert.rejects(promises.readFile('a'), { syscall: 'read' });

assert.throws(() => fs.readFileSync('c'), { code: 'ENOENT', message: "ENOENT: no such file or directory, open 'c'" });
assert.throws(() => fs.mkdirSync('a/large/d', { recursive: true }), { code: 'ENOTDIR' });
await assert.rejects(promises.writeFile('a/large', '', { flag: 'wx' }), { code: 'EEXIST' });
assert.throws(() => fs.watch('a'), /fs.watch.* is not supported/);
