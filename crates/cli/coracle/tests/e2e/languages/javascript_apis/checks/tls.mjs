// TLS clients and servers. The test creates the certificate, which is valid for `localhost`.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import https from 'node:https';
import net from 'node:net';
import { Duplex } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import tls from 'node:tls';

const [key, cert] = ['key.txt', 'certificate.txt'].map((name) => readFileSync(new URL(name, import.meta.url)));
let requests = 0;
// `fetch` must not negotiate HTTP/2, which this server prefers.
const server = https.createServer({ key, cert, ALPNProtocols: ['h2', 'http/1.1'] }, (request, response) => {
  requests++;
  if (request.url === '/drop') request.socket.destroy();
  else request.pipe(response);
});
await once(server.listen(0).unref(), 'listening');
const { port } = server.address();

const body = Buffer.alloc(300_000, 'abcdefg');
async function post(options) {
  const [response] = await once(https.request({ port, method: 'POST', agent: false, ...options }).end(body), 'response');
  const { authorized } = response.socket;
  assert.ok(body.equals(await buffer(response)));
  return authorized;
}
assert.equal(await post({ ca: cert }), true);
assert.equal(await post({ ca: cert, maxVersion: 'TLSv1.2' }), true);
assert.equal(await post({ rejectUnauthorized: false }), false);
await assert.rejects(post({}), /certificate verification failed/);
await assert.rejects(post({ ca: cert, servername: 'other' }), { code: 'ERR_TLS_CERT_ALTNAME_INVALID' });
await assert.rejects(post({ ca: cert, host: '127.0.0.1' }), { code: 'ERR_TLS_CERT_ALTNAME_INVALID' });
assert.equal(requests, 3);

// An error on a reused connection belongs to the context of the current request.
const storage = new AsyncLocalStorage();
await storage.run('first', post, { ca: cert, agent: https.globalAgent });
await new Promise(setImmediate);
const dropped = storage.run('second', https.get, { port, path: '/drop', ca: cert });
assert.equal(await new Promise((resolve) => dropped.on('error', () => resolve(storage.getStore()))), 'second');
assert.ok(dropped.reusedSocket);

// Database clients upgrade an open socket, and proxies supply any stream.
const wrap = (socket) => Duplex.from({ readable: socket, writable: socket });
for (const transport of [net.connect(port), wrap(net.connect(port))]) {
  const socket = tls.connect({ socket: transport, ca: cert, servername: 'localhost', ALPNProtocols: ['http/1.1'] });
  await once(socket, 'secureConnect');
  assert.deepEqual([socket.alpnProtocol, socket.getPeerCertificate().subjectaltname], ['http/1.1', 'DNS:localhost']);
  socket.write('GET / HTTP/1.0\r\n\r\n');
  assert.match(`${await buffer(socket)}`, /^HTTP\/1.1 200/);
}

await assert.rejects(fetch(`https://localhost:${port}`), (error) => /verification/.test(error.cause.message));
tls.setDefaultCACertificates([cert]);
assert.equal(await (await fetch(`https://localhost:${port}`, { method: 'POST', body: 'a' })).text(), 'a');
