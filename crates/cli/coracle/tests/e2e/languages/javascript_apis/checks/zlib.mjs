// `node:zlib`. This script also passes in Node.js, which produced the compressed data in it.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Readable } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import zlib from 'node:zlib';

const { BROTLI_PARAM_QUALITY, Z_SYNC_FLUSH } = zlib.constants;
// Longer than one call to the host.
const text = Buffer.from(Array.from({ length: 12000 }, (_, index) => index * index).join());
const options = { params: { [BROTLI_PARAM_QUALITY]: 2 } };

for (const [compress, decompress, fromNode] of [
  ['gzip', 'gunzip', 'H4sIAAAAAAAAA8tIzcnJV8hAkACAiPnlEQAAAA=='],
  ['deflate', 'inflate', 'eJzLSM3JyVfIQJAAOi4GfQ=='],
  ['deflateRaw', 'inflateRaw', 'y0jNyclXyECQAA=='],
  ['brotliCompress', 'brotliDecompress', 'GxAA+I2Ubt5EVYaWbCBvAU8cYBw='],
  ['zstdCompress', 'zstdDecompress', 'KLUv/SARZQAAMGhlbGxvIAEAMUoR'],
]) {
  assert.equal(zlib[`${decompress}Sync`](Buffer.from(fromNode, 'base64')).toString(), 'hello hello hello');
  const settings = compress === 'brotliCompress' ? options : {};
  const compressed = zlib[`${compress}Sync`](text, settings);
  assert.ok(compressed.length < text.length * 0.6, compress);
  assert.ok(zlib[`${decompress}Sync`](compressed, { chunkSize: 1 << 20 }).equals(text), compress);
  assert.throws(() => zlib[`${decompress}Sync`](compressed, { maxOutputLength: 1000 }), {
    code: 'ERR_BUFFER_TOO_LARGE',
  });
  assert.throws(() => zlib[`${decompress}Sync`](Buffer.alloc(100, 255)));

  const create = (name, ...values) => zlib[`create${name[0].toUpperCase()}${name.slice(1)}`](...values);
  const source = Readable.from([text.subarray(0, 10), text.subarray(10)]);
  assert.ok((await buffer(source.pipe(create(compress, settings)).pipe(create(decompress)))).equals(text), compress);
}

const member = zlib.gzipSync('ab');
assert.equal(zlib.unzipSync(Buffer.concat([member, member, Buffer.alloc(3)])).toString(), 'abab');
assert.throws(() => zlib.gunzipSync(Buffer.concat([member, member]), { rejectGarbageAfterEnd: true }), {
  code: 'ERR_TRAILING_JUNK_AFTER_STREAM_END',
});
assert.throws(() => zlib.gunzipSync(member.subarray(0, -1)), { code: 'Z_BUF_ERROR' });
assert.throws(() => zlib.gunzipSync('plain text'), { code: 'Z_DATA_ERROR', message: 'incorrect header check' });
assert.equal((await once(zlib.createGunzip().end('plain text'), 'error'))[0].code, 'Z_DATA_ERROR');

const dictionary = Buffer.from('hello world');
const abbreviated = zlib.deflateSync('hello world', { dictionary });
assert.equal(zlib.inflateSync(abbreviated, { dictionary }).toString(), 'hello world');
assert.throws(() => zlib.inflateSync(abbreviated), { code: 'Z_NEED_DICT' });

// WebSocket compression and server-sent events depend on a flush returning everything so far.
const stream = zlib.createDeflateRaw();
stream.write('first');
await new Promise((resolve) => stream.flush(Z_SYNC_FLUSH, resolve));
assert.equal(zlib.inflateRawSync(stream.read(), { finishFlush: Z_SYNC_FLUSH }).toString(), 'first');

assert.equal(zlib.crc32(text.subarray(10), zlib.crc32(text.subarray(0, 10))), 254209776);
assert.equal(zlib.crc32c('6789', zlib.crc32c('12345')), 0xe3069283);
