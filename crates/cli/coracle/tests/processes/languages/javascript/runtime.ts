// Checks of the interpreter. /runtime/check?origin=URL runs them against the other routes, at that origin.
import { getRandomBytes } from 'wasi:random/random@0.2.10';

const sleep = (delay: number) => new Promise((resolve) => setTimeout(resolve, delay));
const greeting = await sleep(0).then(() => process.env.GREETING);
const seed = Math.random();
const bytes = (text: string) => new TextEncoder().encode(text);
const streamOf = (...chunks: string[]) => ReadableStream.from(chunks.map(bytes));
const LARGE = 'aë€😀'.repeat(20_000);
let state = 'initial';

function equal(actual: unknown, expected: unknown) {
  const [left, right] = [actual, expected].map((value) => JSON.stringify(value));
  if (left !== right) throw new Error(`expected ${right}, got ${left}`);
}
const rejects = async (promise: Promise<unknown>, name = 'TypeError') =>
  equal(await promise.then(() => 'success', (error) => error.name), name);

const routes = {
  seed: () => Response.json(seed),
  echo: (request) => new Response(request.body, { headers: request.headers }),
  describe: async (request) => Response.json([request.method, await request.text(), request.headers.get('content-type')]),
  redirect: async (request, query) =>
    new Response(await request.text(), { status: +query.get('status'), headers: { location: 'describe' } }),
  loop: (request) => Response.redirect(request.url),
  cookies: () => new Response(null, { status: 204, headers: [['set-cookie', 'a=1'], ['Set-Cookie', 'b=é']] }),
  gzip: () => new Response(streamOf(LARGE).pipeThrough(new CompressionStream('gzip')), { headers: { 'content-encoding': 'gzip' } }),
  corrupt: () => new Response('this is not gzip', { headers: { 'content-encoding': 'gzip' } }),
  forward: (request, query) => fetch(query.get('to'), request),
  resized: () => new Response(streamOf('a', 'b'), { headers: { 'content-length': '1' } }),
  never: () => new Promise(() => {}),
  stalled: () => new Response(new ReadableStream()),
  events() {
    let timer;
    const start = (controller) => void (timer = setInterval(() => controller.enqueue(bytes('data: a\n\n')), 5));
    return new Response(new ReadableStream({ start, cancel: () => clearInterval(timer) }));
  },
  abandon(request) {
    setInterval(() => (state = 'leaked'), 1);
    queueMicrotask(() => setTimeout(() => (state = 'leaked late')));
    fetch(new URL('seed', request.url));
    return new Response(state);
  },
  async check(_, query) {
    const call = (path: string, init?: RequestInit) => fetch(`${query.get('origin')}/runtime/${path}`, init);
    const failures = [];
    for (const [name, check] of Object.entries(checks)) await check(call).catch((error) => failures.push(`${name}: ${error}`));
    return new Response(failures.join('\n') || 'ok');
  },
};

const checks = {
  async topLevel(call) {
    equal(getRandomBytes(3n).length, 3);
    equal(greeting, 'hi');
    equal(Math.abs(performance.timeOrigin + performance.now() - Date.now()) < 60_000, true);
    equal((await (await call('seed')).json()) === seed, false);
  },
  async redirects(call) {
    for (const status of [301, 302, 303, 307, 308]) {
      const response = await call(`redirect?status=${status}`, { method: 'POST', body: 'a' });
      equal([response.redirected, response.url.endsWith('/describe')], [true, true]);
      equal(await response.json(), status > 303 ? ['POST', 'a', 'text/plain;charset=UTF-8'] : ['GET', '', null]);
    }
    const { status, url } = await call('redirect?status=302', { redirect: 'manual' });
    const forwarded = await call(`forward?to=${url}`, { method: 'POST', body: 'a', redirect: 'manual' });
    equal([status, forwarded.status], [302, 302]);
    await rejects(call('redirect?status=302', { redirect: 'error' }));
    await rejects(call('redirect?status=307', { method: 'POST', body: streamOf('a') }));
    await rejects(call('loop'));
  },
  async decompression(call) {
    equal((await (await call('gzip')).text()) === LARGE, true);
    await rejects((await call('corrupt')).text());
  },
  async bodies(call) {
    for (const body of [LARGE, new Blob([LARGE]), streamOf(LARGE, '')]) {
      const response = await call('echo', { method: 'PUT', body });
      equal([(await response.clone().text()) === LARGE, response.bodyUsed], [true, false]);
      equal([(await response.text()) === LARGE, response.bodyUsed], [true, true]);
      await rejects(response.text());
    }
    equal(await (await call('resized')).text(), 'ab');
    const chunks = [];
    for await (const chunk of new Response('a').clone().body) chunks.push(...chunk);
    equal(chunks, [97]);
    equal(await (await fetch('data:text/plain;base64,YQ==')).text(), 'a');
  },
  async forms(call) {
    const body = new FormData();
    body.append('text', 'ë');
    body.append('file', new File(['content'], 'a.txt'));
    const form = await (await call('echo', { method: 'POST', body })).formData();
    equal([form.get('text'), form.get('file').name, await form.get('file').text()], ['ë', 'a.txt', 'content']);
    equal([...(await new Response(new URLSearchParams({ a: 'b c' })).formData())], [['a', 'b c']]);
    equal((await new Response(new URLSearchParams({ a: LARGE })).formData()).get('a') === LARGE, true);
  },
  async garbageCollection() {
    const { searchParams } = new URL('http://a/?b=c');
    for (let i = 0; i < 80; i++) new URL(`http://a/?b=${new ArrayBuffer(1 << 20).byteLength}`).searchParams.get('b');
    equal(searchParams.get('b'), 'c');
  },
  async headers(call) {
    equal((await call('cookies')).headers.getSetCookie(), ['a=1', 'b=é']);
    equal([...new Headers([['B', ' a '], ['a', 'b'], ['b', 'c']])], [['a', 'b'], ['b', 'a, c']]);
    await rejects(call('seed', { headers: { a: 'b\r\nc: d' } }));
  },
  async abort(call) {
    const controller = new AbortController();
    const reader = (await call('events', { signal: controller.signal })).body.getReader();
    equal((await reader.read()).done, false);
    controller.abort();
    await rejects(reader.read(), 'AbortError');
    await rejects(call('seed', { signal: controller.signal }), 'AbortError');
    await rejects(call('events', { signal: AbortSignal.timeout(1) }).then((response) => response.text()), 'TimeoutError');
    await rejects(fetch('http://127.0.0.1:1/'));
  },
  async pendingWork(call) {
    equal((await call('never')).status, 500);
    await rejects(call('stalled').then((response) => response.text()));
    for (let i = 0; i < 4; i++) equal(await (await call('abandon')).text(), 'initial');
  },
};

export function runtime(request: Request) {
  const url = new URL(request.url);
  return routes[url.pathname.split('/')[2]](request, url.searchParams);
}
