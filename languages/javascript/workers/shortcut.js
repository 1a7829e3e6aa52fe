// Serves simple requests on the connections of a `node:http` server without its request and response objects, which
// cost an interpreter more than a typical handler does.
//
// The parser's events for a GET request without a body are withheld from `node:http`. If the response is a short string,
// it is written directly. In every other case, the events are replayed first, and `node:http` takes over the request.
// That happens at the latest when the next request starts, so `node:http` sees requests in order.
import { HTTPParser, methods } from 'node:_http_common';
import { STATUS_CODES } from 'node:http';

const { kOnHeadersComplete, kOnMessageComplete } = HTTPParser;
const GET = methods.indexOf('GET');
/** The longest body that is written directly, in UTF-16 code units. */
const BODY_LENGTH_MAX = 64 << 10;
/** Response headers that `node:http` interprets. */
const SPECIAL_FIELDS = new Set(['connection', 'content-length', 'date', 'keep-alive', 'trailer', 'transfer-encoding']);

const CONNECTION = Symbol('connection');
const date = { second: 0, text: '' };
/** The parser's callbacks in `node:http`. */
let library;

/** Calls `onRequest(exchange)` for the simple requests on a socket that the server has just accepted. */
export function interceptRequests(socket, onRequest) {
  const { parser } = socket;
  library ??= { onHeaders: parser[kOnHeadersComplete], onComplete: parser[kOnMessageComplete] };
  // Parsers are reused, also by clients, so the callbacks check the socket.
  parser[kOnHeadersComplete] = onHeaders;
  parser[kOnMessageComplete] = onComplete;
  socket[CONNECTION] = { onRequest, exchange: undefined };
}

/** Whether a socket has a request of which `node:http` does not know. */
export const hasWithheldRequest = (socket) => socket[CONNECTION].exchange !== undefined;

/** Whether the server's `request` event is for a request that has already been handled. */
export function claimReplay(socket, response) {
  const { exchange } = socket[CONNECTION];
  if (exchange) exchange.response = response;
  return exchange !== undefined;
}

function onHeaders(...event) {
  const { socket } = this;
  const connection = socket?.[CONNECTION];
  if (connection) {
    connection.exchange?.replay();
    const headers = socket._httpMessage || socket.writableLength > 0 ? undefined : simpleHeaders(event);
    if (headers) {
      connection.exchange = new Exchange(socket, event, headers);
      return 0;
    }
  }
  return library.onHeaders.apply(this, event);
}

function onComplete() {
  const connection = this.socket?.[CONNECTION];
  if (connection?.exchange) connection.onRequest(connection.exchange);
  else library.onComplete.call(this);
}

/** Returns the headers by name, if the request is simple. */
function simpleHeaders(event) {
  const { 0: major, 1: minor, 2: fields, 3: method, 7: isUpgrade, 8: keepsAlive } = event;
  if (method !== GET || major !== 1 || minor !== 1 || isUpgrade || !keepsAlive || !fields) return undefined;

  const headers = { __proto__: null };
  for (let index = 0; index < fields.length; index += 2) {
    const name = fields[index].toLowerCase();
    if (name in headers) return undefined;
    headers[name] = fields[index + 1];
  }
  const hasBody = 'content-length' in headers || 'transfer-encoding' in headers;
  return headers.host && !hasBody && !('expect' in headers) ? headers : undefined;
}

/** A withheld request. `req` and `res` have what srvx needs from the objects of `node:http`. */
class Exchange {
  #socket;
  #event;
  /** The response object, after a replay. */
  response;

  constructor(socket, event, headers) {
    this.#socket = socket;
    this.#event = event;
    this.req = { method: 'GET', url: event[4], rawHeaders: event[2], headers, socket, complete: true };
  }

  get res() {
    this.replay();
    return this.response ?? { once() {}, destroyed: true, writableEnded: this.#event === undefined };
  }

  replay() {
    const connection = this.#socket[CONNECTION];
    const { parser } = this.#socket;
    if (connection.exchange !== this) return;
    // A socket without a parser has been closed.
    if (parser) {
      library.onHeaders.apply(parser, this.#event);
      library.onComplete.call(parser);
    }
    connection.exchange = undefined;
  }

  /** Returns false if the response needs `node:http`. */
  tryRespond({ status, statusText, fields, body }) {
    const socket = this.#socket;
    const connection = socket[CONNECTION];
    if (connection.exchange !== this || !socket.writable) return false;
    if (typeof body !== 'string' || body.length > BODY_LENGTH_MAX || statusText) return false;

    let head = `HTTP/1.1 ${status} ${STATUS_CODES[status] ?? ''}\r\ndate: ${currentDate()}\r\n`;
    for (let index = 0; index < fields.length; index++) {
      const { 0: name, 1: value } = fields[index];
      if (SPECIAL_FIELDS.has(name)) return false;
      head += `${name}: ${value}\r\n`;
    }
    // Headers are Latin-1, and the body is UTF-8.
    if (Buffer.byteLength(head) !== head.length) return false;

    connection.exchange = undefined;
    this.#event = undefined;
    socket.write(`${head}content-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`);
    return true;
  }
}

function currentDate() {
  const second = Math.floor(Date.now() / 1000);
  if (second !== date.second) Object.assign(date, { second, text: new Date(second * 1000).toUTCString() });
  return date.text;
}
