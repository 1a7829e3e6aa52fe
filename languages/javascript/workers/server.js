// Serves a fetch handler over HTTP.
import http from 'node:http';
import net from 'node:net';
import { IncomingRequest } from './request.js';
import { Response, partsOf } from './response.js';
import { claimReplay, hasWithheldRequest, interceptRequests } from './shortcut.js';

/** How often a stopping server closes the connections that have become idle, in milliseconds. */
const CLOSE_INTERVAL_MS = 50;
/** Handlers copy these headers from other responses, where they described another connection or body. */
const FRAMING_FIELDS = ['connection', 'content-length', 'keep-alive', 'transfer-encoding'];

export class Server {
  #handler;
  #server;
  #sockets = new Set();
  #isClosing = false;

  /** `handler` takes a request, and returns a response or a promise for one. */
  constructor(handler) {
    this.#handler = handler;
    // The gateway closes idle connections. If this server did, it could drop a request that the gateway has just sent.
    this.#server = http.createServer({ keepAliveTimeout: 0 }, (req, res) => {
      if (!claimReplay(req.socket, res)) this.#serve({ req, res });
    });
    this.#server.on('connection', (socket) => {
      this.#sockets.add(socket.once('close', () => this.#sockets.delete(socket)));
      interceptRequests(socket, (exchange) => this.#serve(exchange));
    });
  }

  /** Resolves to the port. */
  listen(port, host) {
    return new Promise((resolve, reject) => {
      this.#server.once('error', reject).listen(port, host, () => resolve(this.#server.address().port));
    });
  }

  /** Resolves when all responses have been sent. `http.Server.close` would cut off those that are still buffered. */
  async close() {
    this.#isClosing = true;
    const timer = setInterval(() => {
      for (const socket of this.#sockets) {
        if (!socket._httpMessage && !hasWithheldRequest(socket)) socket.destroySoon();
      }
    }, CLOSE_INTERVAL_MS);
    await new Promise((resolve) => net.Server.prototype.close.call(this.#server, resolve));
    clearInterval(timer);
  }

  #serve(exchange) {
    let request;
    try {
      request = new IncomingRequest(exchange);
    } catch {
      this.#respond(exchange, new Response(null, { status: 400 }));
      return;
    }

    try {
      const result = this.#handler(request);
      if (typeof result?.then !== 'function') {
        this.#respond(exchange, result);
        return;
      }
      const respond = (response) => this.#respond(exchange, response);
      Promise.resolve(result).then(respond, (error) => fail(exchange, error));
    } catch (error) {
      fail(exchange, error);
    }
  }

  #respond(exchange, response) {
    try {
      if (!(response instanceof Response)) throw new TypeError('the fetch handler did not return a Response');
      const parts = partsOf(response);
      if (!this.#isClosing && exchange.tryRespond?.(parts)) return;

      if (this.#isClosing) exchange.res.shouldKeepAlive = false;
      send(exchange, parts)?.catch((error) => fail(exchange, error));
    } catch (error) {
      fail(exchange, error);
    }
  }
}

/** Returns a promise if the body is a stream. */
function send({ req, res }, { status, statusText, fields, body: content }) {
  const body = typeof content === 'string' ? Buffer.from(content) : content;
  const isFixed = body === null || body instanceof Uint8Array;
  if (res.destroyed) return isFixed ? undefined : body.cancel();

  const isHead = req.method === 'HEAD';
  const list = [];
  for (const [name, value] of fields) {
    const isLengthOfGet = isHead && body === null && name === 'content-length';
    if (isLengthOfGet || !FRAMING_FIELDS.includes(name)) list.push(name, value);
  }
  if (isFixed && (body !== null || (!isHead && status !== 204 && status !== 304))) {
    list.push('content-length', body?.length ?? 0);
  }
  res.writeHead(status, statusText || http.STATUS_CODES[status], list);

  if (!isFixed && !isHead) return stream(body.getReader(), res);
  res.end(isFixed ? body : undefined);
  return isFixed ? undefined : body.cancel();
}

async function stream(reader, res) {
  let resume;
  res.on('drain', () => resume?.());
  res.once('close', () => {
    resume?.();
    // The loop reports the error of a failed stream.
    reader.cancel().catch(() => {});
  });

  // The first chunk of an event stream can take long.
  res.flushHeaders();
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    if (!res.write(chunk.value) && !res.destroyed) await new Promise((resolve) => (resume = resolve));
  }
  res.end();
}

function fail({ res }, error) {
  console.error('failed to handle the request:', error);
  if (res.destroyed) return;
  if (res.headersSent) res.destroy();
  else res.writeHead(500, http.STATUS_CODES[500], ['content-length', 0]).end();
}
