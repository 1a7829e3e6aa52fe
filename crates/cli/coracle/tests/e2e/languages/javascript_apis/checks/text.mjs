// Buffers, encodings, URLs and structured cloning.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { StringDecoder } from 'node:string_decoder';
import { inspect, parseEnv } from 'node:util';

const text = 'aë€😀\0';
for (const encoding of ['utf8', 'utf16le']) {
  const decoder = new StringDecoder(encoding);
  assert.equal([...Buffer.from(text, encoding)].map((byte) => decoder.write(Buffer.of(byte))).join(''), text);
}
for (const encoding of ['base64', 'base64url', 'hex', 'latin1']) {
  assert.equal(Buffer.from(Buffer.from(text).toString(encoding), encoding).toString(), text);
}
assert.equal(Buffer.from('\ud800').toString('hex'), 'efbfbd');
assert.equal(Buffer.from('eda080c3', 'hex').toString(), '\ufffd'.repeat(4));
assert.equal(Buffer.from('YQ\n*-_=x', 'base64').toString('hex'), '610fbf');
assert.equal(Buffer.alloc(4).write('aa€'), 2);
assert.deepEqual([Buffer.from('abab').indexOf('ab', 1), Buffer.from('abab').lastIndexOf('ba')], [2, 1]);
assert.deepEqual([Buffer.from('abab').indexOf('ab', 1, 3), Buffer.from('abab').lastIndexOf(98, -1, 3)], [-1, 1]);
assert.equal(Buffer.stringLength(Buffer.from(text)), text.length);
assert.throws(() => new TextDecoder('utf-8', { fatal: true }).decode(Buffer.of(0xff)), TypeError);
assert.throws(() => Buffer.prototype.hexSlice.call({}, 0, 100), { code: 'ERR_INVALID_ARG_TYPE' });

'a12b'.replace(/(\d)(x)?/, '');
assert.deepEqual([RegExp.$1, RegExp.$2, RegExp.leftContext, RegExp.rightContext], ['1', '', 'a', '2b']);
assert.match(Object.create(new Error('inherited')).stack, /inherited/);

const url = new URL('../b?c=%C3%AB#d?e', 'https://user:word@bücher.example:8443/a/');
const parts = [url.username, url.password, url.host, url.pathname, url.searchParams.get('c'), url.hash];
assert.deepEqual(parts, ['user', 'word', 'xn--bcher-kva.example:8443', '/b', 'ë', '#d?e']);
url.port = '443';
assert.equal(url.origin, 'https://xn--bcher-kva.example');
assert.equal(new URL('mailto:a@b?c').pathname, 'a@b');
assert.throws(() => new URL('a'), { code: 'ERR_INVALID_URL' });

const cyclic = { map: new Map([[1, new Date(2)]]), bytes: Uint8Array.of(1), error: new RangeError('a') };
cyclic.self = cyclic;
const { port1, port2 } = new MessageChannel();
port1.postMessage(cyclic);
assert.deepEqual((await once(port2, 'message'))[0], cyclic);
port1.close();
assert.throws(() => structuredClone(() => {}), { name: 'DataCloneError' });

assert.equal(inspect([Promise.resolve(1), new Proxy([2], {})], { showProxy: true }), '[ Promise { 1 }, Proxy [ [ 2 ], {} ] ]');
assert.deepEqual({ ...parseEnv('A=1 # a\nexport B="x\\ny"\n# C=3\nD=') }, { A: '1', B: 'x\ny', D: '' });
