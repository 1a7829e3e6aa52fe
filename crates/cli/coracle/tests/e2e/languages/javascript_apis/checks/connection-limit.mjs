// More sockets than the host has handles for must not terminate the process.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import net from 'node:net';

let accepted = 0;
const server = net.createServer(() => accepted++);
await once(server.listen(0, '127.0.0.1', 4096), 'listening');
const connect = () => net.connect(server.address().port, '127.0.0.1');

// Both ends of a connection count, so the server's limit of 2,000 sockets allows fewer than 1,000.
let isRejected = false;
while (!isRejected) {
  const batch = Array.from({ length: 50 }, () => connect().on('end', () => (isRejected = true)));
  await Promise.all(batch.map((socket) => once(socket, 'connect')));
  assert.ok(accepted < 1000);
}

const errors = Array.from({ length: 400 }, () => once(connect(), 'error'));
assert.equal((await Promise.any(errors))[0].code, 'EMFILE');
process.exit();
