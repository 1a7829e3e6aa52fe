// The bindings of `TextEncoder`, `TextDecoder` and `StringDecoder`.
import { NativeDecoder, addressOf, asBytes } from '../engine.js';
import { codedError } from '../errors.js';
import { concatBytes, decodeUtf8Bytes, encodeUtf8, encoder } from '../text.js';
import { ENCODINGS, ENCODINGS_BY_NUMBER } from './buffer.js';
import { checks } from './types.js';
import { domainToASCII, domainToUnicode } from './url.js';

export function encodingBinding({ binding, require }) {
  return {
    encodeUtf8String: encodeUtf8,
    toASCII: domainToASCII,
    toUnicode: (domain) => domainToUnicode(domain, require),
    encodeInto(text, target) {
      const { read, written } = encoder.encodeInto(text, target);
      binding.encodeIntoResults.set([read, written]);
    },
    decodeUTF8(source, ignoreBOM, fatal) {
      if (!ArrayBuffer.isView(source) && !checks.isAnyArrayBuffer(source)) {
        const message =
          'The "input" argument must be an instance of SharedArrayBuffer, ArrayBuffer or ArrayBufferView.';
        throw codedError(TypeError, 'ERR_INVALID_ARG_TYPE', message);
      }
      if (source.byteLength === 0) return '';
      if (!fatal) {
        const text = decodeUtf8Bytes(asBytes(source));
        return !ignoreBOM && text[0] === '\ufeff' ? text.slice(1) : text;
      }
      try {
        return new NativeDecoder('utf-8', { fatal, ignoreBOM }).decode(asBytes(source));
      } catch {
        const message = 'The encoded data was not valid for encoding utf-8';
        throw codedError(TypeError, 'ERR_ENCODING_INVALID_ENCODED_DATA', message);
      }
    },
  };
}

/** The state is a buffer that starts with the bytes of an incomplete character. The library reads its other fields. */
export function stringDecoder({ binding }) {
  const { kBufferedBytes, kEncodingField, kMissingBytes } = binding;
  return {
    decode(state, chunk) {
      const encoding = ENCODINGS_BY_NUMBER[state[kEncodingField]];
      const pending = state[kBufferedBytes];
      const input = pending > 0 ? concatBytes([state.subarray(0, pending), asBytes(chunk)]) : asBytes(chunk);
      const [buffered, missing] = incompleteSuffix(input, encoding);
      const end = input.length - buffered;
      for (let index = 0; index < buffered; index++) state[index] = input[end + index];
      state[kBufferedBytes] = buffered;
      state[kMissingBytes] = missing;
      return encoding.decode(addressOf(input), end);
    },
    flush(state) {
      const text = ENCODINGS_BY_NUMBER[state[kEncodingField]].decode(addressOf(state), state[kBufferedBytes]);
      state[kBufferedBytes] = 0;
      state[kMissingBytes] = 0;
      return text;
    },
  };
}

/** Returns how many bytes at the end belong to an incomplete unit, and how many that unit lacks. */
function incompleteSuffix(input, encoding) {
  const { length } = input;
  if (encoding === ENCODINGS.utf8) {
    for (let count = 1; count <= Math.min(3, length); count++) {
      const leadingOnes = Math.clz32(~input[length - count] << 24);
      if (leadingOnes === 1) continue;
      return leadingOnes > count && leadingOnes <= 4 ? [count, leadingOnes - count] : [0, 0];
    }
  } else if (encoding === ENCODINGS.utf16le) {
    const odd = length % 2;
    const hasHighSurrogate = (input[length - odd - 1] & 0xfc) === 0xd8;
    return hasHighSurrogate ? [2 + odd, 2 - odd] : [odd, odd];
  } else if (encoding === ENCODINGS.base64 || encoding === ENCODINGS.base64url) {
    return [length % 3, (3 - (length % 3)) % 3];
  }
  return [0, 0];
}
