// The native half of `node:zlib`, on `coracle:compression`. A write runs at once, and only its callback is deferred.
import { asBytes, native } from '../engine.js';
import { unsupported } from '../errors.js';
import { host } from '../host.js';
import { defer } from '../loop.js';
import { encodeUtf8 } from '../text.js';

/** The most input and output of one call to the host. */
const STEP_BYTES = 64 * 1024;
const NO_BYTES = new Uint8Array();
const GZIP_MAGIC = 0x1f;
/** A parameter that the application did not set. */
const UNSET = 0xffffffff;
/** Castagnoli's, with its bits reversed. */
const CRC32C_POLYNOMIAL = 0x82f63b78;
const ERRNOS = { Z_NEED_DICT: 2, Z_STREAM_ERROR: -2, Z_DATA_ERROR: -3, Z_MEM_ERROR: -4, Z_BUF_ERROR: -5 };
const CODES = { corrupt: 'Z_DATA_ERROR', dictionary: 'Z_NEED_DICT', limit: 'Z_MEM_ERROR' };

/** The typical memory of a codec on the host, in MiB. */
const CODEC_MEBIBYTES = { deflate: 0.5, zlib: 0.5, gzip: 0.5, brotli: 8, zstd: 4 };
/** Garbage is collected whenever the codecs that were not closed have grown by this much. */
const COLLECTION_STEP_MEBIBYTES = 16;

const codecs = () => host('coracle:compression/codecs');
let growthMebibytes = 0;

/**
 * Applications abandon streams, for example when a client disconnects. Only the garbage collector frees those, but it
 * is not aware of the host's memory, and would run too late.
 */
function trackMemory(mebibytes) {
  growthMebibytes += mebibytes;
  if (growthMebibytes <= COLLECTION_STEP_MEBIBYTES) return;
  growthMebibytes = 0;
  native.JS_RunGC();
}

class Stream {
  #options;
  #flushModes;
  #writeState;
  #callback;
  /** Opened by the first write, so that an idle stream uses no memory. */
  #codec;
  #format;
  #isFinished = false;
  #isSingleMember;

  /** Without a `format`, the first byte selects gzip or zlib. */
  configure(options, flushModes, writeState, callback, dictionary, isSingleMember) {
    this.#isSingleMember = isSingleMember;
    this.#options = { ...options, dictionary: dictionary ? new Uint8Array(asBytes(dictionary)) : NO_BYTES };
    this.#flushModes = flushModes;
    this.#writeState = writeState;
    this.#callback = callback;
  }

  write(...values) {
    const error = this.#write(...values);
    defer(() => (error ? this.onerror(...error) : this.#callback()));
  }

  writeSync(...values) {
    const error = this.#write(...values);
    if (error) this.onerror(...error);
  }

  params(level, strategy) {
    if (!this.#options.isCompressing) return;
    if (this.#codec && strategy) throw unsupported('zlib.params with a strategy other than the default');
    Object.assign(this.#options, { level, strategy });
    this.#codec?.setLevel(level ?? -1);
  }

  reset() {
    if (this.#codec) trackMemory(-CODEC_MEBIBYTES[this.#format]);
    this.#codec?.[Symbol.dispose]();
    this.#codec = undefined;
    this.#isFinished = false;
  }

  close() {
    this.reset();
  }

  /** Returns the arguments of `onerror` if the write fails. */
  #write(flushFlag, chunk, inputOffset, inputLength, buffer, outputOffset, outputLength) {
    const flush = this.#flushModes[flushFlag];
    if (!flush) throw unsupported(`The zlib flush mode ${flushFlag}`);
    const input = chunk ? asBytes(chunk).subarray(inputOffset, inputOffset + inputLength) : NO_BYTES;
    try {
      this.#process(flush, input, buffer.subarray(outputOffset, outputOffset + outputLength));
    } catch (error) {
      if (!error.payload) throw error;
      const { tag, val } = error.payload;
      return describe(val, CODES[tag] ?? 'Z_STREAM_ERROR');
    }
    const hasSpace = this.#writeState[0] > 0;
    if (flush === 'finish' && hasSpace && !this.#isFinished) return describe('unexpected end of file', 'Z_BUF_ERROR');
  }

  #process(flush, input, output) {
    let read = 0;
    let written = 0;
    while (written < output.length) {
      if (this.#isFinished && !this.#startNextMember(input[read])) break;
      if (!this.#codec && !this.#open(input[read])) break;

      const part = input.subarray(read, read + STEP_BYTES);
      const isLast = read + part.length === input.length;
      const outputMax = Math.min(output.length - written, STEP_BYTES);
      const step = this.#codec.process(part, isLast ? flush : 'none', outputMax);
      output.set(step.output, written);
      read += step.consumed;
      written += step.output.length;
      this.#isFinished = step.isFinished;
      if (step.output.length < outputMax && (read === input.length || step.consumed === 0)) break;
    }
    this.#writeState[0] = output.length - written;
    this.#writeState[1] = input.length - read;
  }

  #open(firstByte) {
    if (!this.#options.format && firstByte === undefined) return false;
    this.#format ??= this.#options.format ?? (firstByte === GZIP_MAGIC ? 'gzip' : 'zlib');
    this.#codec = codecs().Codec.open({ ...this.#options, format: this.#format });
    trackMemory(CODEC_MEBIBYTES[this.#format]);
    return true;
  }

  /** gzip and Zstandard streams can be concatenated. Zeros after them are padding. */
  #startNextMember(firstByte) {
    if (this.#isSingleMember) return false;
    if (!firstByte || this.#options.isCompressing || !['gzip', 'zstd'].includes(this.#format)) return false;
    this.reset();
    return true;
  }
}

const describe = (message, code) => [message, ERRNOS[code], code];

/** Converts numbered parameters to the host's options. `converters` has a function for each one that is supported. */
function convertParameters(library, parameters, converters) {
  const options = {};
  parameters.forEach((value, key) => {
    if (value === UNSET) return;
    if (!converters[key]) throw unsupported(`The ${library} parameter ${key}`);
    Object.assign(options, converters[key](value));
  });
  return options;
}

export default ({ internalBinding }) => {
  const constants = internalBinding('constants').zlib;
  const clamp = (value, min, max) => Math.min(Math.max(value, min), max);

  const zlibModes = {
    [constants.DEFLATE]: { format: 'zlib', isCompressing: true },
    [constants.INFLATE]: { format: 'zlib' },
    [constants.GZIP]: { format: 'gzip', isCompressing: true },
    [constants.GUNZIP]: { format: 'gzip' },
    [constants.DEFLATERAW]: { format: 'deflate', isCompressing: true },
    [constants.INFLATERAW]: { format: 'deflate' },
    [constants.UNZIP]: {},
  };
  class Zlib extends Stream {
    #mode;

    constructor(mode) {
      super();
      this.#mode = zlibModes[mode];
    }

    init(windowBits, level, memoryLevel, strategy, ...rest) {
      const options = { ...this.#mode, windowBits: windowBits || undefined, level, memoryLevel, strategy };
      this.configure(options, ['none', 'partial', 'sync', 'full', 'finish', 'block'], ...rest);
    }
  }

  const brotli = (isCompressing, converters) =>
    class extends Stream {
      init(parameters, writeState, callback, dictionary) {
        if (dictionary?.byteLength) throw unsupported('A Brotli dictionary');
        const options = { format: 'brotli', isCompressing, ...convertParameters('Brotli', parameters, converters) };
        this.configure(options, ['none', 'sync', 'finish'], writeState, callback);
      }
    };

  const zstd = (isCompressing, converters) =>
    class extends Stream {
      init(parameters, inputSize, ...rest) {
        const options = { format: 'zstd', isCompressing, ...convertParameters('Zstandard', parameters, converters) };
        this.configure({ ...options, inputSize }, ['none', 'sync', 'finish'], ...rest);
      }
    };

  return {
    Zlib,
    // The reference library clamps these too.
    BrotliEncoder: brotli(true, {
      [constants.BROTLI_PARAM_MODE]: (value) => ({ strategy: Math.min(value, 255) }),
      [constants.BROTLI_PARAM_QUALITY]: (value) => ({ level: clamp(value, 0, 11) }),
      [constants.BROTLI_PARAM_LGWIN]: (value) => ({ windowBits: clamp(value, 10, 24) }),
      [constants.BROTLI_PARAM_SIZE_HINT]: (inputSize) => ({ inputSize }),
    }),
    BrotliDecoder: brotli(false, {}),
    ZstdCompress: zstd(true, {
      [constants.ZSTD_c_compressionLevel]: (value) => ({ level: value | 0 }),
      [constants.ZSTD_c_checksumFlag]: (value) => ({ hasChecksum: value !== 0 }),
    }),
    ZstdDecompress: zstd(false, {
      [constants.ZSTD_d_windowLogMax]: (value) => ({ windowBits: Math.min(value, 255) }),
    }),

    crc32(data, initial) {
      const bytes = typeof data === 'string' ? encodeUtf8(data) : asBytes(data);
      let checksum = initial;
      for (let offset = 0; offset < bytes.length; offset += STEP_BYTES) {
        checksum = codecs().crc32(checksum, bytes.subarray(offset, offset + STEP_BYTES));
      }
      return checksum;
    },

    // The host has only CRC-32.
    crc32c(data, initial) {
      let checksum = ~initial;
      for (const byte of typeof data === 'string' ? encodeUtf8(data) : asBytes(data)) {
        checksum ^= byte;
        for (let bit = 0; bit < 8; bit++) checksum = (checksum >>> 1) ^ (checksum & 1 ? CRC32C_POLYNOMIAL : 0);
      }
      return ~checksum >>> 0;
    },
  };
};
