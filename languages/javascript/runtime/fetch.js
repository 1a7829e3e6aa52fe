// `fetch` over wasi:http, with the redirects, content decoding and integrity checks of the Fetch standard.
import { core, free } from 'coracle:engine';
import { takeText, textAddress, word } from './abi.js';
import { BODY, Body } from './body.js';
import { LIST } from './headers.js';
import { afterRequest, ready, wake } from './loop.js';
import { REDIRECT_STATUSES, Request, STATE, createResponse, isBodiless, toUrl } from './messages.js';
import { METHODS, Reader, Writer, createFields, http, stageContent, stageText, takeFields } from './wire.js';

const REDIRECTS_MAX = 20;
const ENCODINGS_MAX = 5;
const BODY_HEADERS = ['content-encoding', 'content-language', 'content-location', 'content-type'];
const CREDENTIAL_HEADERS = ['authorization', 'cookie'];
const FORMATS = new Map([
  ['gzip', 'gzip'],
  ['x-gzip', 'gzip'],
  ['deflate', 'deflate'],
]);
/** The cases of `error-code`, which interpreter.mjs reads from the WIT. */
const ERROR_CODES = import.meta.httpErrorCodes;

const { handle } = core['wasi:http/outgoing-handler@0.2.10'];
const [outgoing, future, incoming] = ['outgoing-request', 'future-incoming-response', 'incoming-response'].map(http);

export async function fetch(input, init) {
  const request = new Request(input, init);
  const { headers, signal } = request[STATE];
  let [url, method, body] = [new URL(request.url), request.method, request[BODY]?.take()];
  signal?.throwIfAborted();
  if (!headers.has('accept')) headers.set('accept', '*/*');
  if (!headers.has('user-agent')) headers.set('user-agent', 'Coracle');
  // A forwarded request can accept encodings that the engine cannot decode.
  if (/br|zstd|\*/.test(headers.get('accept-encoding') ?? '*')) {
    headers.set('accept-encoding', headers.has('range') ? 'identity' : 'gzip, deflate');
  }
  for (let redirects = 0; ; redirects++) {
    const isData = url.protocol === 'data:' && redirects === 0;
    const response = isData ? readDataUrl(url) : await send(url, method, headers[LIST], body, signal);
    const { status } = response;
    const isRedirect = REDIRECT_STATUSES.includes(status) && request.redirect !== 'manual';
    if (!isRedirect || (request.redirect === 'follow' && !response.headers.has('location'))) {
      Object.assign(response[STATE], { type: 'basic', url: url.href.split('#')[0], redirected: redirects > 0 });
      decode(response, url);
      if (request.integrity) await checkIntegrity(response, request.integrity, url);
      return response;
    }
    response[BODY]?.reader.cancel();
    if (request.redirect === 'error') throw failure(url, 'unexpected redirect');
    if (redirects === REDIRECTS_MAX) throw failure(url, `more than ${REDIRECTS_MAX} redirects`);
    if (status !== 303 && body && body.content === undefined)
      throw failure(url, 'a streamed body cannot be redirected');
    if (status === 303 ? method !== 'GET' && method !== 'HEAD' : status < 303 && method === 'POST') {
      [method, body] = ['GET', undefined];
      for (const name of BODY_HEADERS) headers.delete(name);
    }
    const next = new URL(toUrl(response.headers.get('location').replace(/[\x80-\xff]/g, escape), url.href));
    if (next.origin !== url.origin) for (const name of CREDENTIAL_HEADERS) headers.delete(name);
    url = next;
  }
}

/** The message omits the path and query, which can contain secrets. */
const failure = (url, cause) => new TypeError(`failed to fetch ${url.protocol}//${url.host}: ${cause}`);

async function send(url, method, list, body, signal) {
  signal?.throwIfAborted();
  let pending, writer, reader, error;
  const dropPending = () => {
    if (pending === undefined) return;
    wake(pending);
    future.drop(pending);
    pending = undefined;
  };
  const onAbort = () => close(signal.reason);
  const close = (reason = failure(url, 'the request that started the fetch has ended')) => {
    error ??= reason;
    afterRequest.delete(close);
    signal?.removeEventListener('abort', onAbort);
    dropPending();
    writer?.close(false);
    reader?.cancel(reason);
  };
  const request = createOutgoing(url, method, list, body);
  afterRequest.add(close);
  signal?.addEventListener('abort', onAbort);
  try {
    writer = body && new Writer(outgoing, request);
    if (body) upload(body, writer).catch(close);
    pending = takeResult(handle(request, 0, 0), 0, url);
    await ready(future, pending);
    if (pending === undefined) throw error;
    const response = takeResult(future.get(pending), 16, url);
    const state = { status: incoming.status(response), list: takeFields(incoming.headers(response)) };
    reader = new Reader(incoming, response);
    reader.onClose = () => writer?.stream === undefined && close(null);
    incoming.drop(response);
    dropPending();
    const isEmpty = method === 'HEAD' || isBodiless(state.status);
    if (isEmpty) reader.cancel();
    return createResponse(state, isEmpty ? null : new Body(undefined, reader));
  } catch (cause) {
    close(cause);
    throw cause;
  }
}

function createOutgoing(url, method, list, body) {
  const scheme = ['http:', 'https:'].indexOf(url.protocol);
  if (scheme < 0) throw failure(url, 'unsupported scheme');
  const emptySize = ['POST', 'PUT', 'PATCH'].includes(method) ? 0 : null;
  const request = outgoing.new(createFields(list, body ? body.size() : emptySize));
  try {
    const isInvalid =
      outgoing.setMethod(request, [...METHODS, method].indexOf(method), textAddress, stageText(method)) ||
      outgoing.setScheme(request, 1, scheme, 0, 0) ||
      outgoing.setAuthority(request, 1, textAddress, stageText(url.host)) ||
      outgoing.setPathWithQuery(request, 1, textAddress, stageText(url.pathname + url.search));
    if (isInvalid) throw failure(url, 'invalid URL');
    return request;
  } catch (error) {
    outgoing.drop(request);
    throw error;
  }
}

async function upload(body, writer) {
  // A small body is sent together with the headers.
  if (writer.complete(stageContent(body.content))) return;
  const source = body.open();
  const isComplete = await writer.copy(source);
  writer.close(isComplete);
  if (!isComplete) await source.cancel();
}

/** Takes the `result<own<T>, error-code>` at an offset in `result`. */
function takeResult(result, offset, url) {
  const at = result + offset;
  try {
    if (!(word(at) & 255)) return word(at + 8);
    const code = ERROR_CODES[word(at + 8) & 255];
    const hasText = (code === 'internal-error' || code === 'DNS-error') && word(at + 16) & 255;
    throw failure(url, code.replaceAll('-', ' ') + (hasText ? `: ${takeText(at + 20)}` : ''));
  } finally {
    free(result);
  }
}

/** Decompresses the body. The headers that describe the encoded body are removed, so that it can be forwarded. */
function decode(response, url) {
  const { headers } = response;
  const formats = headers
    .get('content-encoding')
    ?.split(',')
    .map((name) => FORMATS.get(name.trim().toLowerCase()));
  if (!response[BODY] || !formats?.every(Boolean) || headers.get('content-length') === '0') return;
  if (formats.length > ENCODINGS_MAX) throw failure(url, `more than ${ENCODINGS_MAX} content encodings`);
  const stream = formats.reduceRight(
    (from, format) => from.pipeThrough(new DecompressionStream(format)),
    response.body,
  );
  response[BODY] = new Body(undefined, undefined, stream);
  headers.delete('content-encoding');
  headers.delete('content-length');
}

async function checkIntegrity(response, integrity, url) {
  const bits = [512, 384, 256].find((size) => integrity.includes(`sha${size}-`));
  if (!bits) return;
  const digest = await crypto.subtle.digest(`SHA-${bits}`, await response.clone().bytes());
  const actual = `sha${bits}-${btoa(String.fromCharCode(...new Uint8Array(digest)))}`;
  if (!integrity.split(/[\s?]+/).includes(actual)) throw failure(url, 'integrity check failed');
}

function readDataUrl(url) {
  const [, type, base64, data] = /^data:([^,#]*?)(;base64)?,([^#]*)/i.exec(url.href) ?? [];
  if (data === undefined) throw failure(url, 'invalid URL');
  const text = data.replace(/%[\da-f]{2}/gi, unescape);
  const bytes = Uint8Array.from(base64 ? atob(text) : text, (character) => character.charCodeAt(0));
  return createResponse({ list: ['content-type', type || 'text/plain;charset=US-ASCII'] }, new Body(bytes));
}
