// Exchanges forms between the runtime's encodings and those of Node.js.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeForm, encodeForm } from '../runtime/form.js';

const EVERY_BYTE = Uint8Array.from({ length: 256 }, (_, index) => index);
const bytesOf = async (source) => new Uint8Array(await source.arrayBuffer());
const decodeText = (text, type) => decodeForm(new TextEncoder().encode(text), type);

function upload() {
  const form = new FormData();
  form.append('caption', 'Zoë\nat sea');
  form.append('photo', new File([EVERY_BYTE], 'the "boat".png', { type: 'image/png' }));
  return form;
}

async function assertIsUpload(form) {
  const photo = form.get('photo');
  assert.equal(form.get('caption'), 'Zoë\r\nat sea');
  assert.deepEqual([photo.name, photo.type], ['the "boat".png', 'image/png']);
  assert.deepEqual(await bytesOf(photo), EVERY_BYTE);
}

test('encodes a multipart form', async () => {
  const [body, type] = encodeForm(upload());
  await assertIsUpload(await new Response(body, { headers: { 'content-type': type } }).formData());
});

test('decodes a multipart form', async () => {
  const message = new Response(upload());
  await assertIsUpload(decodeForm(await bytesOf(message), message.headers.get('content-type')));
});

test('keeps a leading question mark in a URL-encoded form', () => {
  assert.equal(decodeText('?q=a+b', 'application/x-www-form-urlencoded; charset=utf-8').get('?q'), 'a b');
});

test('rejects malformed forms', () => {
  const type = 'multipart/form-data; boundary=edge';
  assert.throws(() => decodeText('', 'multipart/form-data'), /invalid content type/);
  assert.throws(() => decodeText('--edge\r\n\r\ncut', type), /unexpected end/);
  assert.throws(() => decodeText('--edge\r\n\r\ntext\r\n--edge--', type), /no name/);
});
