// The parser of `node:http`, and the list from which a server finds idle and expired connections.
import { currentFrame, setFrame } from '../context.js';
import { addressOf, bytes, native, readCString } from '../engine.js';
import { checkpoint, now, turnTime } from '../loop.js';
import { decodeLatin1 } from '../text.js';
import { runParser } from './llhttp.js';

// From llhttp.h.
const HPE_PAUSED = 21;
const HPE_PAUSED_UPGRADE = 22;
const FAILED = -1;

const LENIENT_SETTERS = Object.keys(native).filter((name) => name.startsWith('llhttp_set_lenient_'));

class ConnectionsList {
  parsers = new Set();

  all() {
    return [...this.parsers];
  }

  idle() {
    return this.all().filter((parser) => parser.startedAt === undefined || !parser.hasInput);
  }

  /** Returns each parser only once. The timeouts are in milliseconds, and 0 disables one. */
  expired(headersTimeout, requestTimeout) {
    const time = now();
    const exceeds = (parser, timeout) => timeout > 0 && time - parser.startedAt > timeout;
    const expired = this.all().filter(
      (parser) => exceeds(parser, requestTimeout) || (!parser.hasHeaders && exceeds(parser, headersTimeout)),
    );
    for (const parser of expired) parser.startedAt = Infinity;
    return expired;
  }
}

export default function httpParser({ binding, require }) {
  const { FastBuffer } = require('internal/buffer');
  const { REQUEST, kOnBody, kOnExecute, kOnHeaders, kOnHeadersComplete, kOnMessageBegin, kOnMessageComplete } =
    binding.HTTPParser;
  const { kLenientAll } = binding.HTTPParser;
  /** The parser that llhttp's events are for. */
  let active;

  // llhttp reports a name or a value in parts if it spans several reads.
  const handlers = {
    wasm_on_message_begin() {
      active.hasInput = true;
      active.startMessage();
      active[kOnMessageBegin]?.();
    },
    wasm_on_url(_parser, address, length) {
      active.url += decodeLatin1(address, length);
      return active.count(length);
    },
    wasm_on_status(_parser, address, length) {
      active.statusMessage += decodeLatin1(address, length);
      return active.count(length);
    },
    wasm_on_header_field(_parser, address, length) {
      const { fields } = active;
      if (fields.length % 2 === 0) fields.push(decodeLatin1(address, length));
      else fields[fields.length - 1] += decodeLatin1(address, length);
      // The library would drop the headers of a request that exceed its limit.
      const isTooMany = active.isRequest && active.maxHeaderPairs > 0 && fields.length > active.maxHeaderPairs;
      return active.count(isTooMany ? Infinity : length);
    },
    wasm_on_header_value(_parser, address, length) {
      const { fields } = active;
      if (fields.length % 2 === 1) fields.push(decodeLatin1(address, length));
      else fields[fields.length - 1] += decodeLatin1(address, length);
      return active.count(length);
    },
    wasm_on_headers_complete(parser, statusCode, isUpgrade, keepsAlive) {
      active.hasHeaders = true;
      const { isRequest, url, statusMessage } = active;
      const head = isRequest
        ? [native.llhttp_get_method(parser), url, undefined, undefined]
        : [undefined, undefined, statusCode, statusMessage];
      const major = native.llhttp_get_http_major(parser);
      const minor = native.llhttp_get_http_minor(parser);
      return active[kOnHeadersComplete]?.(
        major,
        minor,
        active.takeFields(),
        ...head,
        isUpgrade === 1,
        keepsAlive === 1,
      );
    },
    wasm_on_body(_parser, address, length) {
      active[kOnBody]?.(new FastBuffer(bytes.slice(address, address + length).buffer));
      if (active.isConsuming) checkpoint();
    },
    wasm_on_message_complete() {
      active.startedAt = undefined;
      if (active.fields.length > 0) active[kOnHeaders]?.(active.takeFields(), '');
      active[kOnMessageComplete]?.();
      return active.mustPause ? HPE_PAUSED : 0;
    },
  };

  class HTTPParser {
    /** The address of llhttp's state, or 0. */
    #parser = 0;
    #connections;
    #stream;
    #frame;
    #input;
    #isRunning = false;
    #headerBytes = 0;
    #headerBytesMax;
    /** Parsers that were replaced while they were running. */
    #retired = [];

    initialize(type, _resource, headerBytesMax, lenient, connections) {
      this.free();
      this.#parser = native.llhttp_alloc(type);
      // This build of llhttp lacks the flag for `httpValidation: 'relaxed'`, so that remains strict.
      if (lenient === kLenientAll) for (const name of LENIENT_SETTERS) native[name](this.#parser, 1);
      this.#headerBytesMax = headerBytesMax || require('internal/options').getOptionValue('--max-http-header-size');
      this.#frame = currentFrame;
      this.#connections = connections;
      connections?.parsers.add(this);
      this.isRequest = type === REQUEST;
      this.mustPause = false;
      this.hasInput = false;
      // The timeout for headers also applies to a client that sends nothing.
      this.startMessage();
    }

    startMessage() {
      // The handler of a previous request in the same read may have entered a store.
      setFrame(this.#frame);
      this.fields = [];
      this.url = '';
      this.statusMessage = '';
      this.hasHeaders = false;
      this.startedAt = turnTime;
      this.#headerBytes = 0;
    }

    count(length) {
      this.#headerBytes += length;
      return this.#headerBytes < this.#headerBytesMax ? 0 : FAILED;
    }

    /** llhttp includes the spaces and tabs that follow a value. */
    takeFields() {
      const { fields } = this;
      for (let index = 1; index < fields.length; index += 2) {
        if (fields[index].charCodeAt(fields[index].length - 1) <= 32) fields[index] = trimEnd(fields[index]);
      }
      this.fields = [];
      this.#headerBytes = 0;
      return fields;
    }

    /** Returns the number of bytes that it has parsed, or an error. */
    execute(input) {
      this.#input = input;
      const result = this.#run(native.llhttp_execute, addressOf(input), input.byteLength);
      this.#input = undefined;
      return result;
    }

    finish() {
      // llhttp is not reentrant. The library finishes the parser of a connection that a handler destroys.
      if (this.#isRunning) return undefined;
      const result = this.#run(native.llhttp_finish, 0, 0);
      return result instanceof Error ? result : undefined;
    }

    #run(operation, address, length) {
      const parser = this.#parser;
      if (parser === 0) return 0;
      const outer = active;
      const outerFrame = currentFrame;
      active = this;
      setFrame(this.#frame);
      this.#isRunning = true;
      try {
        const status = runParser(handlers, operation, parser, address, length);
        if (status === 0) return length;
        const parsed = address && native.llhttp_get_error_pos(parser) - address;
        if (status !== HPE_PAUSED_UPGRADE) return this.#error(parser, status, parsed);
        native.llhttp_resume_after_upgrade(parser);
        return parsed;
      } finally {
        this.#isRunning = false;
        if (this.mustPause && this.#parser) native.llhttp_pause(this.#parser);
        this.mustPause = false;
        if (this.#retired.length > 0) for (const retired of this.#retired.splice(0)) native.llhttp_free(retired);
        setFrame(outerFrame);
        active = outer;
      }
    }

    #error(parser, status, bytesParsed) {
      const isOverflow = this.#headerBytes >= this.#headerBytesMax;
      const code = isOverflow ? 'HPE_HEADER_OVERFLOW' : readCString(native.llhttp_errno_name(status));
      const reason = isOverflow ? 'Header overflow' : readCString(native.llhttp_get_error_reason(parser));
      return Object.assign(new Error('Parse Error'), { bytesParsed, code, reason });
    }

    /** Reads from a stream directly, instead of through its `net.Socket`. */
    consume(stream) {
      this.#stream = stream;
      stream.listener = (input) => {
        if (typeof input === 'number') return stream.emitToLibrary(input);
        const result = this.execute(input);
        this.#input = input;
        this[kOnExecute]?.(result);
        this.#input = undefined;
      };
    }

    get isConsuming() {
      return this.#stream !== undefined;
    }

    unconsume() {
      if (this.#stream) this.#stream.listener = undefined;
      this.#stream = undefined;
    }

    getCurrentBuffer() {
      return new FastBuffer(this.#input ?? 0);
    }

    pause() {
      if (this.#isRunning) this.mustPause = true;
      else if (this.#parser) native.llhttp_pause(this.#parser);
    }

    resume() {
      if (this.#isRunning) this.mustPause = false;
      else if (this.#parser) native.llhttp_resume(this.#parser);
    }

    remove() {
      this.#connections?.parsers.delete(this);
      this.#connections = undefined;
    }

    free() {
      if (this.#parser === 0) return;
      if (this.#isRunning) this.#retired.push(this.#parser);
      else native.llhttp_free(this.#parser);
      this.#parser = 0;
      this.#frame = undefined;
    }

    close() {
      this.free();
    }
  }
  return { ConnectionsList, HTTPParser: Object.assign(HTTPParser, binding.HTTPParser) };
}

function trimEnd(value) {
  let end = value.length;
  while (value[end - 1] === ' ' || value[end - 1] === '\t') end--;
  return value.slice(0, end);
}
