import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { gzipSync } from 'node:zlib';
import { installGlobals } from '../workers/globals.js';
import { Server } from '../workers/server.js';

installGlobals();

async function start(context, handler) {
  const server = new Server(handler);
  const port = await server.listen(0, '127.0.0.1');
  context.after(() => server.close());
  return { server, url: `http://127.0.0.1:${port}`, send: (text) => send(port, text) };
}

function send(port, requests) {
  const socket = connect(port, '127.0.0.1');
  socket.write(requests, 'latin1');
  return socket;
}

const get = (target, headers = '') => `GET ${target} HTTP/1.1\r\nHost: a.example\r\n${headers}\r\n`;
const CLOSE = 'Connection: close\r\n';

function deferred() {
  let resolve;
  const promise = new Promise((done) => (resolve = done));
  return { promise, resolve };
}

test('the URL has the scheme and host of the client', async (context) => {
  const { send } = await start(context, (request) => new Response(`<${request.url}>`));
  const requests = get('/a?b', 'X-Forwarded-Proto: https\r\n') + get('//b/c/%2e%2e/d') + get('http://b/e', CLOSE);
  const urls = (await text(send(requests))).match(/<.*?>/g);
  assert.deepEqual(urls, ['<https://a.example/a?b>', '<http://a.example//b/d>', '<http://a.example/e>']);
  assert.match(await text(send(`GET / HTTP/1.1\r\nHost: a/b\r\n${CLOSE}\r\n`)), /^HTTP\/1.1 400/);
});

test('requests overlap, and pipelined responses keep their order', async (context) => {
  const last = deferred();
  const { send } = await start(context, async (request) => {
    const { pathname } = new URL(request.url);
    if (pathname === '/1') await last.promise;
    if (pathname === '/4') last.resolve();
    return new Response(`<${pathname}${await request.text()}>`);
  });
  const post = 'POST /3 HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab';
  const received = await text(send(get('/1') + get('/2') + post + get('/4', CLOSE)));
  assert.deepEqual(received.match(/<.*?>/g), ['</1>', '</2>', '</3ab>', '</4>']);
});

test('responses arrive unchanged, with a correct length', async (context) => {
  const shared = new Response('shared');
  const cookies = [
    ['Set-Cookie', 'a=1'],
    ['Set-Cookie', 'b=2'],
  ];
  const responses = {
    '/text': () => new Response('Zoë', { status: 201, headers: cookies }),
    '/latin': () => new Response('Zoë', { headers: { name: 'Zoë', 'content-length': '1' } }),
    '/stream': () => new Response(new Blob(['long']).stream(), { headers: { 'content-length': '1' } }),
    '/shared': () => shared,
  };
  const { url } = await start(context, (request) => responses[new URL(request.url).pathname]());

  const first = await fetch(`${url}/text`);
  assert.deepEqual([first.status, first.headers.getSetCookie(), await first.text()], [201, ['a=1', 'b=2'], 'Zoë']);
  const second = await fetch(`${url}/latin`);
  assert.deepEqual([second.headers.get('name'), await second.text()], ['Zoë', 'Zoë']);
  assert.equal((await fetch(`${url}/text`, { method: 'HEAD' })).headers.get('content-length'), '4');
  for (const [path, body] of [
    ['/stream', 'long'],
    ['/shared', 'shared'],
    ['/shared', 'shared'],
  ]) {
    assert.equal(await (await fetch(url + path)).text(), body);
  }
});

test('Response behaves like the original', async () => {
  const headers = new Headers({ a: '1' });
  const response = new Response('body', { headers });
  headers.set('a', '2');
  response.headers.set('b', '3');
  assert.deepEqual([...response.clone().headers.values()], ['1', '3', 'text/plain;charset=UTF-8']);
  assert.deepEqual([await response.text(), response.bodyUsed], ['body', true]);
  assert.throws(() => response.clone(), TypeError);

  const original = new Response('copied');
  assert.equal(await new Response(original.body).text(), 'copied');
  await original.body.cancel();
  assert.throws(() => new Response(original.body), TypeError);

  assert.equal(Response.json(1).headers.get('content-type'), 'application/json');
  assert.ok(Response.redirect('http://a/') instanceof Response);
  assert.throws(() => new Response('', { headers: { a: 'b\r\nc: d' } }), TypeError);
  assert.throws(() => new Response('', { status: 204 }), TypeError);
  assert.throws(() => new Response('', { status: 600 }), RangeError);
});

test('a request can be forwarded', async (context) => {
  const upstream = await start(context, async (request) => {
    const headers = { 'content-encoding': 'gzip', location: '/elsewhere' };
    return new Response(gzipSync(await request.text()), { status: 302, headers });
  });
  const { url } = await start(context, async (request) => {
    const response = await fetch(upstream.url, new Request(request));
    return new Response(response.body, response);
  });
  const response = await fetch(url, { method: 'POST', body: new Blob(['echo']).stream(), redirect: 'manual' });
  assert.deepEqual([response.status, await response.text()], [302, 'echo']);
});

test('failures are logged', async (context) => {
  const log = context.mock.method(console, 'error', () => {});
  const handlers = [() => assert.fail(), async () => assert.fail(), () => 'text', () => Response.error()];
  const { url } = await start(context, () => handlers.shift()());
  while (handlers.length > 0) assert.equal((await fetch(url)).status, 500);

  handlers.push(() => new Response(new ReadableStream({ pull: () => assert.fail() })));
  await assert.rejects(async () => (await fetch(url)).text());
  assert.equal(log.mock.callCount(), 5);
});

test('a stream waits for its client, and stops when the client leaves', async (context) => {
  const canceled = deferred();
  let chunks = 0;
  let signal;
  const { send } = await start(context, (request) => {
    signal = request.signal;
    const pull = (controller) => {
      if (++chunks < 1000) controller.enqueue(new Uint8Array(1 << 20));
      else canceled.resolve();
    };
    return new Response(new ReadableStream({ pull, cancel: canceled.resolve }));
  });
  const socket = send(get('/'));
  await once(socket, 'readable');
  socket.destroy();
  await canceled.promise;
  assert.deepEqual([chunks < 100, signal.aborted], [true, true]);
});

test('closing finishes the requests in flight', async (context) => {
  const started = deferred();
  const body = deferred();
  const { server, send } = await start(context, async (request) => {
    if (request.url.endsWith('/idle')) return new Response('');
    started.resolve();
    return new Response(await body.promise);
  });
  const idle = send(get('/idle'));
  await once(idle, 'data');
  const received = text(send(get('/')));
  await started.promise;

  const closed = server.close();
  await once(idle, 'close');
  body.resolve('late');
  assert.match(await received, /Connection: close\r\n\r\nlate$/);
  await closed;
});
