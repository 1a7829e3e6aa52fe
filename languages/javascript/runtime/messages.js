// `Request` and `Response` of the Fetch standard. Unlike the engine's, they hold no host resources.
import { BODY, Body, Message, cloneBody } from './body.js';
import { TOKEN, find, toList, wrap } from './headers.js';

export const STATE = Symbol('state');
export const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
export const isBodiless = (status) => status === 204 || status === 205 || status === 304;
/** The options of a request and their defaults. Only `integrity` and `redirect` have a meaning outside a browser. */
const OPTIONS = {
  cache: 'default',
  credentials: 'same-origin',
  destination: '',
  duplex: 'half',
  integrity: '',
  keepalive: false,
  mode: 'cors',
  redirect: 'follow',
  referrer: 'about:client',
  referrerPolicy: '',
};

export class Request extends Message {
  constructor(input, init) {
    super();
    init ??= {};
    const base = input instanceof Request ? input : undefined;
    const list = toList(init.headers ?? base?.headers);
    const method = toMethod(`${init.method ?? base?.method ?? 'GET'}`);
    const signal = init.signal === undefined ? base?.signal : init.signal;
    const state = (this[STATE] = { url: base?.url ?? toUrl(input), method, headers: wrap(list), signal });
    for (const name in OPTIONS) state[name] = init[name] ?? base?.[name];
    if (!['follow', 'error', 'manual'].includes(this.redirect)) {
      throw new TypeError(`invalid redirect mode ${this.redirect}: expected follow, error or manual`);
    }
    const body = init.body ?? null;
    if ((method === 'GET' || method === 'HEAD') && (body !== null || base?.[BODY])) {
      throw new TypeError(`a ${method} request cannot have a body`);
    }
    this[BODY] = body === null ? (base?.[BODY]?.take() ?? null) : Body.from(body, list);
  }

  get url() {
    return this[STATE].url;
  }

  get method() {
    return this[STATE].method;
  }

  get headers() {
    return (this[STATE].headers ??= this[STATE].readHeaders());
  }

  get signal() {
    return (this[STATE].signal ??= (this[STATE].controller ??= new AbortController()).signal);
  }

  clone() {
    return createRequest({ ...this[STATE], headers: wrap(toList(this.headers)), signal: this.signal }, cloneBody(this));
  }
}

export class Response extends Message {
  constructor(body = null, init = undefined) {
    super();
    const status = init?.status === undefined ? 200 : init.status & 0xffff;
    if (status < 200 || status > 599) throw new RangeError(`invalid status ${init.status}: expected 200 to 599`);
    if (body !== null && isBodiless(status)) throw new TypeError(`a response with status ${status} cannot have a body`);
    const list = toList(init?.headers);
    this[STATE] = { status, statusText: `${init?.statusText ?? ''}`, list, headers: undefined };
    this[BODY] = body === null ? null : Body.from(body, list);
  }

  static error() {
    return createResponse({ status: 0, type: 'error' }, null);
  }

  static json(value, init) {
    const [text, list] = [JSON.stringify(value), toList(init?.headers)];
    if (text === undefined) throw new TypeError('the value cannot be serialized as JSON');
    if (find(list, 'content-type') < 0) list.push('content-type', 'application/json');
    return new Response(text, { status: init?.status, statusText: init?.statusText, headers: wrap(list) });
  }

  static redirect(url, status = 302) {
    if (!REDIRECT_STATUSES.includes(status)) throw new RangeError(`invalid redirect status ${status}`);
    return new Response(null, { status, headers: { location: new URL(url).href } });
  }

  get headers() {
    return (this[STATE].headers ??= wrap(this[STATE].list));
  }

  get ok() {
    return this.status >= 200 && this.status < 300;
  }

  clone() {
    return createResponse({ ...this[STATE], list: this[STATE].list.slice(), headers: undefined }, cloneBody(this));
  }
}

defineGetters(Request, OPTIONS);
defineGetters(Response, { redirected: false, status: 200, statusText: '', type: 'default', url: '' });

/** Creates a request without validation. Instead of `headers`, the state can have a method `readHeaders`. */
export function createRequest(state, body) {
  const request = Object.create(Request.prototype);
  request[STATE] = state;
  request[BODY] = body;
  return request;
}

export function createResponse(state, body) {
  const response = new Response();
  Object.assign(response[STATE], state);
  response[BODY] = body;
  return response;
}

export function toUrl(input, base) {
  const url = base ? new URL(input, base) : new URL(input);
  if (url.username || url.password) throw new TypeError('invalid URL: credentials belong in the Authorization header');
  return url.href;
}

function toMethod(method) {
  const upper = method.toUpperCase();
  if (['GET', 'POST', 'PUT', 'DELETE', 'HEAD', 'OPTIONS'].includes(upper)) return upper;
  if (!TOKEN.test(method) || ['CONNECT', 'TRACE', 'TRACK'].includes(upper))
    throw new TypeError(`invalid method ${method}`);
  return method;
}

function defineGetters(type, defaults) {
  for (const [name, value] of Object.entries(defaults)) {
    Object.defineProperty(type.prototype, name, {
      configurable: true,
      get() {
        return this[STATE][name] ?? value;
      },
    });
  }
}
