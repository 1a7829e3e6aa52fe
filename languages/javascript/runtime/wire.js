// Moves headers and bodies between JavaScript and wasi:http, for both the server and `fetch`.
import { free } from 'coracle:engine';
import {
  CHUNK_BYTES,
  LIST_WORDS,
  chunkAddress,
  chunkBuffer,
  encoder,
  listAddress,
  listBuffer,
  resource,
  takeHandle,
  takeList,
  takeText,
  textAddress,
  textBuffer,
  word,
} from './abi.js';
import { afterRequest, ready, wake } from './loop.js';

export const METHODS = ['GET', 'HEAD', 'POST', 'PUT', 'DELETE', 'CONNECT', 'OPTIONS', 'TRACE', 'PATCH'];
/** Headers that the host manages and rejects. */
const HOST_HEADERS = new Set([
  'connection',
  'host',
  'http2-settings',
  'keep-alive',
  'proxy-authenticate',
  'proxy-authorization',
  'proxy-connection',
  'transfer-encoding',
  'upgrade',
]);
const HEADERS_MAX = LIST_WORDS / 4;
const READ_BYTES = BigInt(CHUNK_BYTES);

export const http = (type) => resource('wasi:http/types', type);
const [fields, incomingBody, outgoingBody] = ['fields', 'incoming-body', 'outgoing-body'].map(http);
const input = resource('wasi:io/streams', 'input-stream');
const output = resource('wasi:io/streams', 'output-stream');
const ioError = resource('wasi:io/error', 'error');

/** Copies a string with one character per byte to `textAddress`, and returns its length. */
export function stageText(text) {
  const { length } = text;
  if (length > CHUNK_BYTES) throw new TypeError(`the URL or the headers exceed ${CHUNK_BYTES} bytes`);
  const { read, written } = encoder.encodeInto(text, textBuffer);
  if (read !== written || read !== length) for (let i = 0; i < length; i++) textBuffer[i] = text.charCodeAt(i);
  return length;
}

/** Prepares content for `Writer.writeStaged`, and returns its size in bytes, unless it may exceed one chunk. */
export function stageContent(content) {
  if (typeof content === 'string') {
    return content.length * 3 <= CHUNK_BYTES ? encoder.encodeInto(content, chunkBuffer).written | 0 : undefined;
  }
  if (!(content instanceof Uint8Array) || content.length > CHUNK_BYTES) return undefined;
  chunkBuffer.set(content);
  return content.length;
}

/** Takes `fields`, and returns alternating names and values. */
export function takeFields(handle) {
  const result = fields.entries(handle);
  const [start, count, list] = [word(result), word(result + 4), []];
  for (let at = start; at < start + count * 16; at += 16) list.push(takeText(at).toLowerCase(), takeText(at + 8));
  if (count > 0) free(start);
  free(result);
  fields.drop(handle);
  return list;
}

/** Creates `fields` from alternating names and values. A `length` replaces their Content-Length, or removes it if null. */
export function createFields(list, length) {
  if (list.length >= HEADERS_MAX * 2) throw new TypeError(`a message must have fewer than ${HEADERS_MAX} headers`);
  let text = '';
  let at = 0;
  for (let i = typeof length === 'number' ? -2 : 0; i < list.length; i += 2) {
    const name = i < 0 ? 'content-length' : list[i];
    const value = i < 0 ? `${length}` : list[i + 1];
    if (i >= 0 && (name === 'content-length' ? length !== undefined : HOST_HEADERS.has(name))) continue;
    const address = textAddress + text.length;
    listBuffer[at++] = address;
    listBuffer[at++] = name.length;
    listBuffer[at++] = address + name.length;
    listBuffer[at++] = value.length;
    text += name + value;
  }
  stageText(text);
  return takeHandle(fields.fromList(listAddress, at >> 2), 'invalid header value');
}

/** Takes a `stream-error`, and returns its description unless the stream has merely ended. */
function takeStreamError(pointer) {
  if (word(pointer) & 255) return undefined;
  const result = ioError.toDebugString(word(pointer + 4));
  const text = takeText(result);
  free(result);
  ioError.drop(word(pointer + 4));
  return text;
}

/** Reads the body of an incoming message, with the methods of a stream's reader. */
export class Reader {
  #body;
  #stream;
  #failure;
  #expire = () => this.cancel(new TypeError('failed to read the body: the request that received it has ended'));
  onClose;

  constructor(type, message) {
    this.#body = takeHandle(type.consume(message));
    this.#stream = takeHandle(incomingBody.stream(this.#body));
    afterRequest.add(this.#expire);
  }

  async read() {
    while (this.#stream !== undefined) {
      const result = input.read(this.#stream, READ_BYTES);
      const value = word(result) & 255 ? undefined : takeList(result + 4, Uint8Array);
      const failure = value ? undefined : takeStreamError(result + 4);
      free(result);
      if (!value) this.cancel(failure && new TypeError(`failed to read the body: ${failure}`));
      else if (value.length > 0) return { done: false, value };
      else await ready(input, this.#stream);
    }
    if (this.#failure !== undefined) throw this.#failure;
    return { done: true };
  }

  async cancel(reason) {
    if (this.#stream === undefined) return;
    afterRequest.delete(this.#expire);
    wake(this.#stream);
    input.drop(this.#stream);
    incomingBody.drop(this.#body);
    this.#stream = undefined;
    this.#failure = reason;
    this.onClose?.();
  }
}

/** Writes the body of an outgoing message. The owner must call `close`. */
export class Writer {
  constructor(type, message) {
    this.body = takeHandle(type.body(message));
    this.stream = takeHandle(outgoingBody.write(this.body));
  }

  /** Returns how many bytes can be written now, or -1 if the peer accepts no more. */
  capacity() {
    if (this.stream === undefined) return -1;
    const result = output.checkWrite(this.stream);
    let capacity = -1;
    if (word(result) & 255) takeStreamError(result + 8);
    else capacity = word(result + 12) ? CHUNK_BYTES : word(result + 8) >>> 0;
    free(result);
    return capacity;
  }

  /** Sends the result of `stageContent` as the whole body if that needs no waiting, and returns whether it did. */
  complete(length) {
    if (length === undefined || this.capacity() < length) return false;
    if (length > 0) this.writeStaged(length);
    this.close(true);
    return true;
  }

  writeStaged(length) {
    const result = output.write(this.stream, chunkAddress, length);
    const failure = word(result) & 255 && takeStreamError(result + 4);
    free(result);
    if (failure) throw new TypeError(`failed to write the body: ${failure}`);
  }

  /** Copies from a reader, and returns whether the peer accepted everything. */
  async copy(reader) {
    for (let next; !(next = await reader.read()).done; ) {
      let rest = toBytes(next.value);
      while (rest.length > 0) {
        const capacity = Math.min(this.capacity(), CHUNK_BYTES);
        if (capacity < 0) return false;
        if (capacity === 0) await ready(output, this.stream);
        else this.writeStaged(stageContent(rest.subarray(0, capacity)));
        rest = rest.subarray(capacity);
      }
      release(reader, next.value);
    }
    return true;
  }

  /** The peer sees an error unless the body is complete. */
  close(isComplete) {
    if (this.stream === undefined) return;
    wake(this.stream);
    output.drop(this.stream);
    this.stream = undefined;
    if (isComplete) free(outgoingBody.finish(this.body, 0, 0));
    else outgoingBody.drop(this.body);
  }
}

/** Frees a chunk that the application has not seen. The engine would first accumulate about 60 MB of them. */
export function release(reader, chunk) {
  if (reader instanceof Reader) chunk.buffer.transfer(0);
}

export function toBytes(chunk) {
  if (chunk instanceof Uint8Array) return chunk;
  if (typeof chunk === 'string') return encoder.encode(chunk);
  if (chunk instanceof ArrayBuffer) return new Uint8Array(chunk);
  if (ArrayBuffer.isView(chunk)) return new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.byteLength);
  throw new TypeError('invalid body chunk: expected bytes or a string');
}
