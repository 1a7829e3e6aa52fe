// Serves one request. A handler that synchronously returns a small response is served without promises or streams.
import { free } from 'coracle:engine';
import { takeOptionalText, takeText, word } from './abi.js';
import { BODY, Body } from './body.js';
import { find, wrap } from './headers.js';
import { BACKGROUND_MS_MAX, StalledError, endRequest, hasBackgroundIo, supervise } from './loop.js';
import { Response, STATE, createRequest } from './messages.js';
import { METHODS, Reader, Writer, createFields, http, stageContent, takeFields } from './wire.js';

/** How long a handler can take to return a response. Until then, WASI does not report that the client has left. */
const RESPONSE_MS_MAX = 600_000;
/** Matches the targets that the URL parser may change. */
const UNUSUAL_TARGET = /[^\w/?&=.,:;+%~@!$*()-]|\/\.|%2[eE]/;

const [incoming, outgoing, outparam] = ['incoming-request', 'outgoing-response', 'response-outparam'].map(http);
const last = { scheme: -1, authority: '', origin: '' };

/** Returns a promise unless the request has already ended. Never fails. */
export function serve(handler, request, responseOut) {
  const exchange = new Exchange(request, responseOut);
  let pending;
  try {
    const result = exchange.dispatch(handler);
    pending = result instanceof Response ? exchange.respond(result) : exchange.respondLater(result);
  } catch (error) {
    exchange.fail(error);
  }
  return pending || exchange.tasks || hasBackgroundIo() ? exchange.endLater(pending) : exchange.end();
}

export async function finishBackgroundIo() {
  await supervise(undefined, 'background I/O', BACKGROUND_MS_MAX, () => !hasBackgroundIo()).catch(console.error);
}

/** Owns the resources of a request, and is the state of its `Request`. */
class Exchange {
  /** A forwarded request returns redirects, and their cookies, to the client. */
  redirect = 'manual';

  constructor(handle, responseOut) {
    this.handle = handle;
    this.responseOut = responseOut;
  }

  dispatch(handler) {
    const { handle } = this;
    const result = incoming.method(handle);
    const method = (this.method = METHODS[word(result) & 255] ?? takeText(result + 4));
    free(result);
    try {
      this.url = readUrl(handle);
    } catch {
      return new Response('Bad Request\n', { status: 400 });
    }
    const body = method === 'GET' || method === 'HEAD' ? null : new Body(undefined, new Reader(incoming, handle));
    const waitUntil = (promise) => {
      (this.tasks ??= []).push(Promise.resolve(promise).catch((error) => console.error('waitUntil failed:', error)));
    };
    return handler(createRequest(this, body), { waitUntil });
  }

  readHeaders() {
    if (this.handle === undefined) throw new TypeError('failed to read the headers: the request has ended');
    const list = takeFields(incoming.headers(this.handle));
    if (find(list, 'host') < 0) list.push('host', last.authority);
    return wrap(list);
  }

  async respondLater(result) {
    const response = await supervise(Promise.resolve(result), 'the fetch handler', RESPONSE_MS_MAX);
    if (!(response instanceof Response)) throw new TypeError('the fetch handler did not return a Response');
    return this.respond(response);
  }

  /** Returns a promise unless the response is complete. */
  respond(response) {
    const { status, list } = response[STATE];
    if (status === 0) throw new TypeError('the fetch handler returned Response.error()');
    // Fixed content is not consumed, so that a handler can return the same response again.
    let body = response[BODY]?.check();
    if (body && body.content === undefined) body = body.take();
    const isHead = this.method === 'HEAD';
    const staged = body && stageContent(body.content);
    const emptySize = isHead || status === 304 ? undefined : null;
    // A length that was copied from another response would truncate a transformed stream.
    const size = body && (body.reader || body.content !== undefined) ? (staged ?? body.size()) : emptySize;
    const message = outgoing.new(createFields(list, size));
    if (status !== 200) outgoing.setStatusCode(message, status);
    const writer = body && !isHead ? (this.writer = new Writer(outgoing, message)) : undefined;
    outparam.set(this.responseOut, 0, message, 0, 0n, 0, 0, 0, 0);
    this.responseOut = undefined;
    if (!writer) return void body?.open().cancel().catch(console.error);
    return writer.complete(staged) ? undefined : this.stream(body.open(), response);
  }

  async stream(reader, response) {
    const { writer } = this;
    let isComplete = false;
    try {
      isComplete = await supervise(writer.copy(reader), 'the response body', Infinity, () => writer.capacity() < 0);
      writer.close(isComplete);
    } catch (error) {
      // Servers leave event streams open for events from other requests, which cannot reach this instance.
      const isEventStream = response.headers.get('content-type')?.startsWith('text/event-stream');
      if (!(isEventStream && error instanceof StalledError)) throw error;
      writer.close(true);
    } finally {
      if (!isComplete) {
        (this.controller ??= new AbortController()).abort();
        (this.tasks ??= []).push(reader.cancel().catch(() => {}));
      }
    }
  }

  fail(error) {
    console.error('failed to handle the request:', error);
    if (this.responseOut !== undefined) this.respond(new Response(null, { status: 500 }));
    this.writer?.close(false);
  }

  async endLater(pending) {
    try {
      await pending;
    } catch (error) {
      this.fail(error);
    }
    if (this.tasks) await supervise(this.finishTasks(), 'waitUntil', BACKGROUND_MS_MAX).catch(console.error);
    if (hasBackgroundIo()) await finishBackgroundIo();
    this.end();
  }

  async finishTasks() {
    while (this.tasks.length > 0) await this.tasks.pop();
  }

  end() {
    endRequest();
    incoming.drop(this.handle);
    this.handle = undefined;
  }
}

function readUrl(handle) {
  const result = incoming.scheme(handle);
  const scheme = word(result) & 255 && word(result + 4) & 255;
  if (scheme > 1) takeText(result + 8);
  free(result);
  const authority = takeOptionalText(incoming.authority(handle)) ?? 'localhost';
  if (authority !== last.authority || scheme !== last.scheme) {
    Object.assign(last, {
      scheme,
      authority,
      origin: new URL(`${scheme === 1 ? 'https' : 'http'}://${authority}`).origin,
    });
  }
  const target = takeOptionalText(incoming.pathWithQuery(handle)) ?? '';
  const url = last.origin + (target[0] === '/' ? target : `/${target}`);
  return UNUSUAL_TARGET.test(target) ? new URL(url.replace(/[\x80-\xff]/g, escape)).href : url;
}
