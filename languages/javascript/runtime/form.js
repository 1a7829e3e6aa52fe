// The encodings of `FormData`. The engine's encoder needs the engine's event loop, and its decoder corrupts files.

const decoder = new TextDecoder();

/** Returns the multipart encoding and its content type. */
export function encodeForm(form) {
  const boundary = crypto.randomUUID();
  const lines = (text) => text.replace(/\r\n?|\n/g, '\r\n');
  const quote = (text) => `"${text.replace(/["\r\n]/g, encodeURIComponent)}"`;
  const parts = [...form].flatMap(([name, value]) => {
    const head = `--${boundary}\r\nContent-Disposition: form-data; name=${quote(lines(name))}`;
    if (typeof value === 'string') return `${head}\r\n\r\n${lines(value)}\r\n`;
    const type = value.type || 'application/octet-stream';
    return [`${head}; filename=${quote(value.name)}\r\nContent-Type: ${type}\r\n\r\n`, value, '\r\n'];
  });
  return [new Blob([...parts, `--${boundary}--\r\n`]), `multipart/form-data; boundary=${boundary}`];
}

export function decodeForm(bytes, type) {
  const form = new FormData();
  if (/^application\/x-www-form-urlencoded\s*(;|$)/i.test(type)) {
    for (const [name, value] of new URLSearchParams(`&${decoder.decode(bytes)}`)) form.append(name, value);
    return form;
  }
  const boundary = /^multipart\/form-data\s*;/i.test(type) && parameter(type, 'boundary');
  if (!boundary) throw new TypeError(`invalid content type for form data: ${type}`);
  // This has one character per byte, so its offsets apply to the bytes.
  const text = new TextDecoder('latin1').decode(bytes);
  const after = (marker, from) => {
    const at = text.indexOf(marker, from);
    if (at < 0) throw new TypeError('invalid form data: unexpected end');
    return at + marker.length;
  };
  const delimiter = `\r\n--${boundary}`;
  for (let at = after(`--${boundary}`, 0); !text.startsWith('--', at); ) {
    const start = after('\r\n\r\n', at);
    const head = decoder.decode(bytes.subarray(at, start));
    at = after(delimiter, start);
    const content = bytes.subarray(start, at - delimiter.length);
    const disposition = /^content-disposition:(.*)/im.exec(head)?.[1] ?? '';
    const [name, file] = [parameter(disposition, 'name'), parameter(disposition, 'filename')];
    if (name === undefined) throw new TypeError('invalid form data: a part has no name');
    const options = { type: /^content-type:(.*)/im.exec(head)?.[1].trim() ?? 'text/plain' };
    form.append(name, file === undefined ? decoder.decode(content) : new File([content], file, options));
  }
  return form;
}

function parameter(header, name) {
  for (const [, key, quoted, bare] of header.matchAll(/;\s*([\w*-]+)=(?:"([^"]*)"|([^;\s]*))/g)) {
    if (key.toLowerCase() === name) return (quoted ?? bare).replace(/%(0A|0D|22)/g, unescape);
  }
  return undefined;
}
