// Web APIs that the engine lacks and for which jco has no polyfill.

export class TextDecoderStream {
  constructor(label = 'utf-8', options = {}) {
    const decoder = new TextDecoder(label, options);
    const { encoding, fatal, ignoreBOM } = decoder;
    const streams = convert(
      (chunk) => decoder.decode(chunk, { stream: true }),
      () => decoder.decode(),
    );
    Object.assign(this, { encoding, fatal, ignoreBOM }, streams);
  }
}

export class TextEncoderStream {
  encoding = 'utf-8';

  constructor() {
    const encoder = new TextEncoder();
    // A chunk can end in the middle of a surrogate pair.
    let pending = '';
    const encode = (chunk) => {
      const text = `${pending}${chunk}`;
      pending = /[\uD800-\uDBFF]/.test(text.slice(-1)) ? text.slice(-1) : '';
      return encoder.encode(text.slice(0, text.length - pending.length));
    };
    Object.assign(
      this,
      convert(encode, () => encoder.encode(pending)),
    );
  }
}

export const canParseUrl = (...parts) => parseUrl(...parts) !== null;

export function parseUrl(...parts) {
  try {
    return new URL(...parts);
  } catch {
    return null;
  }
}

function convert(transform, flush) {
  const send = (output, controller) => void (output.length > 0 && controller.enqueue(output));
  const { readable, writable } = new TransformStream({
    transform: (chunk, controller) => send(transform(chunk), controller),
    flush: (controller) => send(flush(), controller),
  });
  return { readable, writable };
}
