// Checks for the web APIs in docs/reference/javascript.md. For an API without one, the test checks that it exists.
const stream = (text) => new Blob([text]).stream();
const read = (body) => new Response(body).text();

export default {
  AbortController() {
    const controller = new AbortController();
    controller.abort('a');
    return controller.signal.reason === 'a';
  },
  'AbortSignal.any': () => AbortSignal.any([AbortSignal.abort('a')]).reason === 'a',
  'AbortSignal.timeout': () => new Promise((resolve) => AbortSignal.timeout(1).addEventListener('abort', resolve)),
  Blob: async () => (await new Blob(['a', 'b']).slice(1).text()) === 'b',
  async CompressionStream() {
    const compressed = stream('a').pipeThrough(new CompressionStream('gzip'));
    return (await read(compressed.pipeThrough(new DecompressionStream('gzip')))) === 'a';
  },
  'crypto.randomUUID': () => crypto.randomUUID() !== crypto.randomUUID(),
  EventTarget: () =>
    new Promise((resolve) => {
      const target = new EventTarget();
      target.addEventListener('a', (event) => resolve(event.detail));
      target.dispatchEvent(new CustomEvent('a', { detail: true }));
    }),
  async FormData() {
    const form = new FormData();
    form.append('a', new File(['b'], 'c'));
    return (await (await new Response(form).formData()).get('a').text()) === 'b';
  },
  Headers: () => new Headers([['Set-Cookie', 'a'], ['set-cookie', 'b']]).getSetCookie().length === 2,
  async ReadableStream() {
    for await (const chunk of stream('a').tee()[0].values({ preventCancel: true })) return chunk[0] === 97;
  },
  Request: () => new Request('http://a/', { method: 'POST', body: 'true' }).clone().json(),
  Response: () => Response.json(true).clone().json(),
  structuredClone: () => structuredClone(new Map([[1, new Date(2)]])).get(1).getTime() === 2,
  TextDecoder: () => new TextDecoder('latin1').decode(new Uint8Array([0xeb])) === 'ë',
  TextDecoderStream: async () => (await stream('ë').pipeThrough(new TextDecoderStream()).getReader().read()).value === 'ë',
  TextEncoderStream: async () =>
    (await read(stream('ë').pipeThrough(new TextDecoderStream()).pipeThrough(new TextEncoderStream()))) === 'ë',
  URL: () => new URL('../b?c=%C3%AB', 'http://a/a/').searchParams.get('c') === 'ë',
  'URL.canParse': () => URL.canParse('http://a') && !URL.canParse('a'),
  'URL.parse': () => URL.parse('b', 'http://a').href === 'http://a/b',
  URLPattern: () => new URLPattern({ pathname: '/:name' }).exec('http://a/b').pathname.groups.name === 'b',
  RegExp: () => /^\p{L}$/u.test('ë'),
  'String.prototype.normalize': () => 'ë'.normalize('NFD').length === 2,
};
