// The streams of a connection. Every request calls these functions, so they bypass the conversions of host.js.
import { addressOf, bytes, native, scratch, scratchIndex, words } from '../../engine.js';
import { UV } from '../../errors.js';

const READ_BYTES = 65536;
const STREAM_CLOSED = 1;

const read = native['wasi:io/streams#[method]input-stream.read'];
const write = native['wasi:io/streams#[method]output-stream.write'];
const checkWrite = native['wasi:io/streams#[method]output-stream.check-write'];
const dropError = native['wasi:io/error#[resource-drop]error'];

export class SocketStreams {
  #input;
  #output;

  constructor(input, output) {
    this.input = input;
    this.output = output;
    this.#input = input.constructor.handleOf(input, false);
    this.#output = output.constructor.handleOf(output, false);
  }

  /** Returns the bytes that are available, or an error number. */
  read() {
    read(this.#input, READ_BYTES, scratch);
    if (bytes[scratch] !== 0) return streamError(scratch + 4, UV.EOF);
    const address = words[scratchIndex + 1];
    const chunk = bytes.slice(address, address + words[scratchIndex + 2]);
    native.free(address);
    return chunk;
  }

  /** Returns how many bytes the next write may have, or an error number. */
  checkWrite() {
    checkWrite(this.#output, scratch);
    if (bytes[scratch] !== 0) return streamError(scratch + 8, UV.EPIPE);
    return Math.min(words[scratchIndex + 3] * 2 ** 32 + (words[scratchIndex + 2] >>> 0), READ_BYTES);
  }

  /** Writes `length` bytes of `chunk`. Returns 0 or an error number. */
  write(chunk, offset, length) {
    write(this.#output, addressOf(chunk) + offset, length, scratch);
    return bytes[scratch] === 0 ? 0 : streamError(scratch + 4, UV.EPIPE);
  }

  close() {
    this.input[Symbol.dispose]();
    this.output[Symbol.dispose]();
  }
}

/** Converts a `stream-error`. The host does not report why a stream has failed, but a reset is the usual reason. */
function streamError(address, whenClosed) {
  if (bytes[address] === STREAM_CLOSED) return whenClosed;
  dropError(words[(address >> 2) + 1]);
  return UV.ECONNRESET;
}
