// Incoming requests. srvx's stand-in for Node.js's `Request` creates the original only on demand, which Node.js's own
// functions need.
import { NodeRequest } from 'srvx/node';

const { Request: NodejsRequest, fetch: nodejsFetch } = globalThis;

/** Matches the targets that the URL parser may change. */
const UNUSUAL_TARGET = /[^\w/?&=.,:;+%~@!$*()-]|\/\.|%2[eE]/;
/** The codings that `fetch` removes from a body. */
const DECODED = /^(?:\s*(?:gzip|x-gzip|deflate|br|zstd)\s*(?:,|$))+$/i;

/** Headers of a forwarded request that Node.js's `fetch` rejects. */
const CONNECTION_FIELDS = ['expect', 'keep-alive', 'transfer-encoding'];

const last = { scheme: undefined, host: undefined, origin: undefined };

export class IncomingRequest extends NodeRequest {
  #url;

  /** `context` has `req` and `res` from `node:http`. Throws if the request has no valid URL. */
  constructor(context) {
    super(context);
    this.#url = urlOf(context.req);
  }

  get url() {
    return this.#url;
  }

  /** A forwarded request returns redirects, and their cookies, to the client. */
  get redirect() {
    return 'manual';
  }
}

export class Request extends NodejsRequest {
  constructor(input, init) {
    super(original(input), withDuplex(init));
  }

  static [Symbol.hasInstance](value) {
    // biome-ignore lint/complexity/noThisInStatic: it is the subclass, if there is one
    const { prototype } = this === Request ? NodejsRequest : this;
    return Object.prototype.isPrototypeOf.call(prototype, value);
  }
}

export async function fetch(input, init) {
  const response = await nodejsFetch(original(input), withoutConnectionFields(input, withDuplex(init)));
  if (response.body === null || !DECODED.test(response.headers.get('content-encoding') ?? '')) return response;

  // Handlers pass these headers on with the body, which they no longer describe.
  const headers = new Headers(response.headers);
  headers.delete('content-encoding');
  headers.delete('content-length');
  return Object.defineProperty(response, 'headers', { value: headers });
}

/** Returns Node.js's `Request` for an incoming one. Its body moves there. */
function original(input) {
  if (!Object.prototype.isPrototypeOf.call(IncomingRequest.prototype, input)) return input;
  return new NodejsRequest(input._request, { redirect: input.redirect });
}

/** Only Node.js requires this option for a streamed body. */
function withDuplex(init) {
  return init?.body && !init.duplex ? { ...init, duplex: 'half' } : init;
}

function withoutConnectionFields(input, init) {
  const headers = init?.headers ?? input?.headers;
  if (!(headers instanceof Headers) || !CONNECTION_FIELDS.some((name) => headers.has(name))) return init;

  const remaining = [...headers].filter(([name]) => !CONNECTION_FIELDS.includes(name));
  // `init` can be a request, whose properties are getters.
  return new Proxy(init ?? {}, { get: (target, name) => (name === 'headers' ? remaining : target[name]) });
}

/** The gateway preserves the host, and overwrites the scheme that a client claims. */
function urlOf({ url: target, headers }) {
  const scheme = headers['x-forwarded-proto'] === 'https' ? 'https' : 'http';
  const host = headers.host ?? 'localhost';
  if (host !== last.host || scheme !== last.scheme) {
    const { origin, href } = new URL(`${scheme}://${host}`);
    if (href !== `${origin}/`) throw new TypeError('invalid Host header');
    Object.assign(last, { scheme, host, origin });
  }

  if (target[0] !== '/') {
    const { pathname, search } = new URL(target);
    return new URL(last.origin + (pathname[0] === '/' ? pathname : '/') + search).href;
  }
  const url = last.origin + target;
  return UNUSUAL_TARGET.test(target) ? new URL(url).href : url;
}
