// A stand-in for Node.js's `Response`, which creates a web stream for every body. That is slow in an interpreter, so
// text and bytes are kept as they are, and the original is created only if the application needs it.

const { Response: NodejsResponse } = globalThis;

const TEXT_TYPE = 'text/plain;charset=UTF-8';
const NULL_BODY_STATUSES = [204, 205, 304];
/** Names and values that `Headers` accepts unchanged. */
const PLAIN_NAME = /^[\w-]+$/;
const PLAIN_VALUE = /^[!-~](?:[ -~]*[!-~])?$/;

/** The content of the streams from `body` that are still unread. Middleware copies responses through those streams. */
const unread = new WeakMap();

/** Returns `{ status, statusText, fields, body }`. The body is null, a string, bytes, or a stream. */
export let partsOf;

export class Response {
  #body;
  #status;
  /** Pairs of a name in lower case and a value, until `#headers` replaces them. */
  #fields;
  #headers;
  #stream;
  #original;

  constructor(source = null, init = undefined) {
    const body = unread.has(source) && !source.locked ? unread.get(source) : source;
    const status = init?.status ?? 200;
    const isFixed = typeof body === 'string' || body instanceof Uint8Array;
    const isValid = status >= 200 && status <= 599 && Number.isInteger(status) && !init?.statusText;
    if (!isValid || (body !== null && (!isFixed || NULL_BODY_STATUSES.includes(status)))) {
      this.#original = new NodejsResponse(source, init);
      return;
    }

    this.#body = body instanceof Uint8Array ? new Uint8Array(body) : body;
    this.#status = status;
    this.#fields = toFields(init?.headers);
    if (typeof source === 'string' && !hasType(this.#fields)) this.#fields.push(['content-type', TEXT_TYPE]);
  }

  static json(data, init) {
    const text = JSON.stringify(data);
    if (text === undefined) throw new TypeError('Value is not JSON serializable');
    const fields = toFields(init?.headers);
    if (!hasType(fields)) fields.push(['content-type', 'application/json']);
    return new Response(text, { status: init?.status, statusText: init?.statusText, headers: fields });
  }

  static [Symbol.hasInstance](value) {
    // biome-ignore lint/complexity/noThisInStatic: it is the subclass, if there is one
    const { prototype } = this === Response ? NodejsResponse : this;
    return Object.prototype.isPrototypeOf.call(prototype, value);
  }

  get status() {
    return this.#status ?? this.#original.status;
  }

  get statusText() {
    return this.#original?.statusText ?? '';
  }

  get ok() {
    return this.status >= 200 && this.status <= 299;
  }

  get headers() {
    this.#headers ??= this.#original?.headers ?? new Headers(this.#fields);
    return this.#headers;
  }

  get body() {
    if (this.#original) return this.#original.body;
    if (this.#body !== null) this.#stream ??= toStream(this.#body);
    return this.#stream ?? null;
  }

  get bodyUsed() {
    return this.#original?.bodyUsed ?? (this.#stream !== undefined && !unread.has(this.#stream));
  }

  clone() {
    const { status, statusText, headers } = this;
    const body = this.#isFixed() ? this.#body : this.#toOriginal().clone().body;
    return new Response(body, { status, statusText, headers });
  }

  #isFixed() {
    return !this.#original && (!this.#stream || (unread.has(this.#stream) && !this.#stream.locked));
  }

  #toOriginal() {
    this.#original ??= new NodejsResponse(this.#stream ?? this.#body, { status: this.#status, headers: this.headers });
    return this.#original;
  }

  static {
    const { prototype } = Response;
    for (const [name, { get, value }] of Object.entries(Object.getOwnPropertyDescriptors(NodejsResponse.prototype))) {
      if (Object.hasOwn(prototype, name)) continue;
      const forward = function (...values) {
        return (get ?? value).apply(this.#toOriginal(), values);
      };
      const descriptor = get ? { get: forward } : { value: forward, writable: true };
      Object.defineProperty(prototype, name, { ...descriptor, configurable: true });
    }
    Object.setPrototypeOf(prototype, NodejsResponse.prototype);
    Object.setPrototypeOf(Response, NodejsResponse);

    partsOf = (response) => {
      if (#body in response && response.#isFixed()) {
        const fields = response.#headers ? [...response.#headers] : response.#fields;
        return { status: response.#status, statusText: '', fields, body: response.#body };
      }
      const { status, statusText, headers, body, bodyUsed } = response;
      if (status === 0) throw new TypeError('the fetch handler returned Response.error()');
      if (bodyUsed || body?.locked) throw new TypeError('the fetch handler returned a Response that has been read');
      return { status, statusText, fields: [...headers], body };
    };
  }
}

function toStream(content) {
  const pull = (controller) => {
    unread.delete(stream);
    if (content.length > 0) controller.enqueue(new Uint8Array(Buffer.from(content)));
    controller.close();
  };
  const stream = new ReadableStream({ pull, cancel: () => unread.delete(stream) }, { highWaterMark: 0 });
  unread.set(stream, content);
  return stream;
}

function hasType(fields) {
  for (let index = 0; index < fields.length; index++) {
    if (fields[index][0] === 'content-type') return true;
  }
  return false;
}

function toFields(headers) {
  if (headers === undefined) return [];
  if (headers instanceof Headers) return [...headers];

  const entries = Array.isArray(headers) ? headers : headers?.constructor === Object && Object.entries(headers);
  if (entries?.every?.(isPlainField)) return entries.map((entry) => [entry[0].toLowerCase(), entry[1]]);
  return [...new Headers(headers)];
}

function isPlainField(entry) {
  return entry.length === 2 && Array.isArray(entry) && isPlain(entry[0], PLAIN_NAME) && isPlain(entry[1], PLAIN_VALUE);
}

const isPlain = (text, pattern) => typeof text === 'string' && pattern.test(text);
