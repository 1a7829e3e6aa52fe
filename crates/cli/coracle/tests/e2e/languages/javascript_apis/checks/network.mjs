// TCP, HTTP, UDP and DNS on the pod's loopback interface.
import assert from 'node:assert/strict';
import dns from 'node:dns/promises';
import { once } from 'node:events';
import http from 'node:http';
import net from 'node:net';
import { buffer, text } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';

async function listen(server) {
  await once(server.listen(0).unref(), 'listening');
  return server.address().port;
}

// A reader that pauses must stop the writer, and then get every byte.
const chunk = Buffer.alloc(1 << 16, 'abcdefg');
let written = 0;
const flooding = await listen(
  net.createServer(async (socket) => {
    for (; written < 512; written++) if (!socket.write(chunk)) await once(socket, 'drain');
    socket.end();
  }),
);
const reader = net.connect(flooding);
await once(reader, 'readable');
await delay(200);
assert.ok(written < 512);
assert.equal((await buffer(reader)).length, 512 << 16);

const port = await listen(
  http
    .createServer((request, response) => {
      response.setHeader('x-seen', `${request.method} ${request.url} ${request.headers['x-sent']}`);
      request.pipe(response);
    })
    .on('upgrade', (_request, socket, head) => socket.end(head)),
);
const response = await fetch(`http://localhost:${port}/a`, { method: 'PUT', body: chunk, headers: { 'x-sent': 'ë' } });
assert.equal(response.headers.get('x-seen'), 'PUT /a ë');
assert.ok(chunk.equals(await response.bytes()));
assert.equal(await text((await once(http.request({ port, method: 'POST' }).end('a'), 'response'))[0]), 'a');

// A body must outlive the Response that it is from.
const { body } = await fetch(`http://localhost:${port}`, { method: 'POST', body: 'kept' });
await delay(10);
assert.equal(await text(body), 'kept');

async function exchange(...parts) {
  const socket = net.connect(port);
  for (const part of parts) {
    socket.write(part);
    await delay(5);
  }
  return text(socket);
}
const closing = 'Host: a\r\nConnection: close\r\n';
const pipelined = await exchange('GET /1 HTTP/1.1\r\nHost: a\r\n\r\nGET /', `2 HTTP/1.1\r\n${closing}X-Se`, 'nt: b', 'c \r\n\r\n');
assert.deepEqual(pipelined.match(/x-seen.*/g), ['x-seen: GET /1 undefined', 'x-seen: GET /2 bc']);
assert.equal(await exchange('GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: b\r\n\r\nrest'), 'rest');
assert.match(await exchange(`POST / HTTP/1.1\r\n${closing}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n`), /^HTTP\/1.1 400/);
assert.match(await exchange(`GET / HTTP/1.1\r\n${closing}X-Sent: ${'a'.repeat(20_000)}\r\n\r\n`), /^HTTP\/1.1 431/);
assert.match(await exchange(`GET / HTTP/1.1\r\n${closing}${'a: b\r\n'.repeat(2001)}\r\n`), /^HTTP\/1.1 431/);

// Relaxed validation must not turn on the insecure parser.
const relaxed = await listen(http.createServer({ httpValidation: 'relaxed' }, (_request, response) => response.end()));
const smuggled = `POST / HTTP/1.1\r\n${closing}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n`;
assert.match(await text(net.connect(relaxed).end(smuggled)), /^HTTP\/1.1 400/);

const blocked = new net.BlockList();
blocked.addCIDRs(net.BlockList.PRIVATE_RANGES);
blocked.removeCIDR('10.0.0.0/8');
assert.deepEqual(['192.168.0.1', '10.0.0.1', 'invalid'].map((address) => blocked.check(address)), [true, false, false]);
blocked.addAddress('1.2.3.4');
blocked.removeAddress('::ffff:1.2.3.4', 'ipv6');
assert.equal(blocked.check('1.2.3.4'), false);

await assert.rejects(once(net.connect(1, '127.0.0.1'), 'connect'), { code: 'ECONNREFUSED' });
await assert.rejects(once(net.createServer().listen(port), 'listening'), { code: 'EADDRINUSE' });

// A failed reset must still close the connection.
const resetting = await listen(net.createServer((socket) => socket.on('error', () => {}).resetAndDestroy()));
await once(net.connect(resetting).resume(), 'close');

const service = 'kubernetes.default.svc.cluster.local';
assert.deepEqual(await dns.resolve4(service), [(await dns.lookup(service)).address]);
assert.equal((await dns.resolveSrv(`_https._tcp.${service}`))[0].name, service);
await assert.rejects(dns.resolve4(`absent.${service}`), { code: 'ENOTFOUND' });
