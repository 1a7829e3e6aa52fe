// What TCP sockets, TLS sessions and wrapped JavaScript streams have in common. Node.js calls it `StreamBase`.
import facts from 'build:facts';
import { asBytes } from '../../engine.js';
import { UV } from '../../errors.js';
import { concatBytes, encodeLatin1, encodeUtf8 } from '../../text.js';
import { ENCODINGS } from '../buffer.js';
import { loaders } from '../builtins.js';

const { kArrayBufferOffset, kBytesWritten, kReadBytesOrError } = facts.bindings.stream_wrap;
const streamBaseState = new Int32Array(facts.bindings.stream_wrap.streamBaseState.length);

/** What `send` returns if it will call its callback. */
export const PENDING = 1;

/** A request, whose properties the library sets. */
export class Request {
  getAsyncId() {
    return 0;
  }
}

/**
 * A subclass implements `readStart`, `readStop`, `close`, and these methods, whose callback receives a status:
 * - `send(bytes, callback)` returns `PENDING`, or else the status without calling the callback.
 * - `end(callback)` closes the sending direction.
 */
export class Stream {
  bytesRead = 0;
  bytesWritten = 0;
  /** Replaces the library as the receiver of input: a function of bytes, or of an error number such as `UV.EOF`. */
  listener;
  #userBuffer;

  get isStreamBase() {
    return true;
  }

  getAsyncId() {
    return 0;
  }

  useUserBuffer(buffer) {
    this.#userBuffer = buffer;
  }

  /** Passes on input: bytes that the receiver may keep, or an error number. */
  emitRead(input) {
    if (typeof input !== 'number') this.bytesRead += input.length;
    if (this.listener) this.listener(input);
    else this.emitToLibrary(input);
  }

  emitToLibrary(input) {
    if (typeof input === 'number') {
      streamBaseState[kReadBytesOrError] = input;
      this.onread?.();
    } else if (this.#userBuffer) {
      for (let offset = 0; offset < input.length;) {
        const part = input.subarray(offset, offset + this.#userBuffer.length);
        this.#userBuffer.set(part);
        offset += part.length;
        streamBaseState[kReadBytesOrError] = part.length;
        this.#userBuffer = this.onread() ?? this.#userBuffer;
      }
    } else {
      streamBaseState[kReadBytesOrError] = input.length;
      streamBaseState[kArrayBufferOffset] = input.byteOffset;
      this.onread(input.buffer);
    }
  }

  shutdown(request) {
    return this.end((status) => request.oncomplete(status));
  }

  /** Returns the status, or else a request to which the library adds `oncomplete`. It passes no request itself. */
  writeBuffer(_request, data) {
    const bytes = asBytes(data);
    const request = { writeStatus: null };
    const status = this.send(bytes, (result) => {
      if (request.oncomplete) request.oncomplete(result);
      else request.writeStatus = result;
    });
    this.bytesWritten += bytes.length;
    streamBaseState[kBytesWritten] = bytes.length;
    return status === PENDING ? request : status;
  }

  /** Unless all chunks are buffers, each is followed by its encoding. */
  writev(request, chunks, areBuffers) {
    if (areBuffers) return this.writeBuffer(request, concatBytes(chunks));
    const parts = [];
    for (let index = 0; index < chunks.length; index += 2) parts.push(encodeChunk(chunks[index], chunks[index + 1]));
    return this.writeBuffer(request, concatBytes(parts));
  }

  writeAsciiString(request, text) {
    return this.writeBuffer(request, encodeLatin1(text));
  }

  writeLatin1String(request, text) {
    return this.writeBuffer(request, encodeLatin1(text));
  }

  writeUcs2String(request, text) {
    return this.writeBuffer(request, ENCODINGS.utf16le.encode(text));
  }

  writeUtf8String(request, text) {
    return this.writeBuffer(request, encodeUtf8(text));
  }
}

function encodeChunk(chunk, encoding) {
  if (typeof chunk !== 'string') return chunk;
  return (ENCODINGS[encoding] ?? ENCODINGS[loaders.require('internal/util').normalizeEncoding(encoding)]).encode(chunk);
}

export function streamWrap() {
  return { ShutdownWrap: Request, streamBaseState };
}

/** Lets TLS run over any duplex stream, such as a proxy's tunnel. */
export function jsStream({ require }) {
  class JSStream extends Stream {
    /** The library accepts one operation at a time. The first of these is running. */
    #queue = [];

    readStart() {
      return this.onreadstart();
    }

    readStop() {
      return this.onreadstop();
    }

    send(bytes, callback) {
      this.#enqueue(() => this.onwrite({ callback }, [require('buffer').Buffer.from(bytes)]));
      return PENDING;
    }

    end(callback) {
      this.#enqueue(() => this.onshutdown({ callback }));
      return 0;
    }

    #enqueue(start) {
      if (this.#queue.push(start) === 1) start();
    }

    finishWrite(request, status) {
      this.#queue.shift();
      this.#queue[0]?.();
      request.callback(status);
    }

    finishShutdown(request, status) {
      this.finishWrite(request, status);
    }

    readBuffer(chunk) {
      this.emitRead(new Uint8Array(asBytes(chunk)));
    }

    emitEOF() {
      this.emitRead(UV.EOF);
    }
  }
  return { JSStream };
}
