// The body of a request or response. A stream is created only if the application uses it, since streams are slow.
import { decodeForm, encodeForm } from './form.js';
import { find } from './headers.js';
import { release, toBytes } from './wire.js';

/** The `Body` of a message, or of a stream that stands for one. */
export const BODY = Symbol('body');
const decoder = new TextDecoder();

export class Body {
  /** Needs one of: `content`, which is a string, bytes or a `Blob`; a `reader` from the host; a `stream`. */
  constructor(content, reader, stream) {
    this.content = content;
    this.reader = reader;
    this.stream = stream;
    this.isUsed = false;
  }

  /** Converts a `BodyInit`, and adds its content type to a header list that has none. */
  static from(init, list) {
    let type;
    if (typeof init === 'string') type = 'text/plain;charset=UTF-8';
    else if (init instanceof ReadableStream) return (init[BODY] ?? new Body(undefined, undefined, init)).check();
    else if (init instanceof ArrayBuffer || ArrayBuffer.isView(init)) init = new Uint8Array(toBytes(init));
    else if (init instanceof Blob) type = init.type;
    else if (init instanceof FormData) [init, type] = encodeForm(init);
    else if (init instanceof URLSearchParams)
      [init, type] = [`${init}`, 'application/x-www-form-urlencoded;charset=UTF-8'];
    else return Body.from(init[Symbol.asyncIterator] ? ReadableStream.from(init) : `${init}`, list);
    if (type && find(list, 'content-type') < 0) list.push('content-type', type);
    return new Body(init);
  }

  check() {
    if (this.isUsed || this.stream?.locked) throw new TypeError('the body has already been used');
    return this;
  }

  /** Moves the data to a new body, and marks this one as used. */
  take() {
    this.check().isUsed = true;
    if (this.content === undefined && !this.reader) return new Body(undefined, undefined, this.stream);
    this.stream?.getReader();
    return new Body(this.content, this.reader);
  }

  /** Returns the size in bytes, if it is known. */
  size() {
    if (typeof this.content === 'string') this.content = toBytes(this.content);
    return this.content?.length ?? this.content?.size;
  }

  open() {
    let { content } = this;
    if (content === undefined) return this.reader ?? this.stream.getReader();
    return {
      async read() {
        const value = content instanceof Blob ? await content.arrayBuffer() : content;
        content = undefined;
        return { done: !(value?.byteLength ?? value), value };
      },
      async cancel() {},
    };
  }

  toStream() {
    if (this.stream) return this.stream;
    const reader = this.open();
    const pull = async (controller) => {
      this.isUsed = true;
      const { done, value } = await reader.read();
      if (done) controller.close();
      else controller.enqueue(toBytes(value));
    };
    const cancel = (reason) => {
      this.isUsed = true;
      return reader.cancel(reason);
    };
    this.stream = new ReadableStream({ pull, cancel }, { highWaterMark: 0 });
    this.stream[BODY] = this;
    if (this.isUsed) this.stream.getReader();
    return this.stream;
  }
}

/** The `Body` mixin of the Fetch standard. */
export class Message {
  get body() {
    return this[BODY]?.toStream() ?? null;
  }

  get bodyUsed() {
    const body = this[BODY];
    // Reads from the application's own stream cannot be observed.
    return body !== null && (body.isUsed || (body.stream?.locked === true && !body.stream[BODY]));
  }

  async arrayBuffer() {
    return (await readAll(this)).buffer;
  }

  async blob() {
    return new Blob([await readAll(this)], { type: this.headers.get('content-type') ?? '' });
  }

  bytes() {
    return readAll(this);
  }

  async formData() {
    return decodeForm(await readAll(this), this.headers.get('content-type') ?? '');
  }

  async json() {
    return JSON.parse(decoder.decode(await readAll(this)));
  }

  async text() {
    return decoder.decode(await readAll(this));
  }
}

export function cloneBody(message) {
  const body = message[BODY]?.check();
  if (!body) return null;
  if (body.content !== undefined)
    return new Body(body.content instanceof Uint8Array ? body.content.slice() : body.content);
  const [first, second] = body.toStream().tee();
  message[BODY] = new Body(undefined, undefined, first);
  return new Body(undefined, undefined, second);
}

async function readAll(message) {
  const reader = message[BODY]?.take().open();
  const chunks = [];
  let length = 0;
  for (let next; reader && !(next = await reader.read()).done; ) {
    const bytes = toBytes(next.value);
    chunks.push({ bytes, offset: length });
    length += bytes.length;
  }
  const all = new Uint8Array(length);
  for (const { bytes, offset } of chunks) {
    all.set(bytes, offset);
    release(reader, bytes);
  }
  return all;
}
