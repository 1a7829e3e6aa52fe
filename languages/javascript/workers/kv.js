// Cloudflare's KV namespaces (https://developers.cloudflare.com/kv/api/) on a key-value store.
//
// A value without metadata or an expiration is stored unchanged, so that other clients can share it. Any other value is
// stored as HEADER_MARK, a line of JSON, and the value.
//
// Stores have no expiry and no conditional delete. To delete an expired key without losing a concurrent write, `#purge`
// first swaps its value for a tombstone, and `put` does not overwrite a recent tombstone.
import { setTimeout as sleep } from 'node:timers/promises';

/** Text never contains the first byte, which is invalid in UTF-8. */
const HEADER_MARK = Buffer.from('\xffKV1', 'latin1');

// Cloudflare's limits. Exceeding one fails the operation. The store can have a lower limit for values.
const KEY_BYTES_MAX = 512;
const VALUE_BYTES_MAX = 25 << 20;
const METADATA_BYTES_MAX = 1024;
const BULK_KEYS_MAX = 100;
const LIST_KEYS_MAX = 1000;
const TTL_SECONDS_MIN = 60;

/** How many keys are checked for expiry with each write that expires. This keeps expired keys to about a third. */
const PURGE_KEYS = 3;
/** How long `put` waits for a tombstone to be deleted, in milliseconds. It is twice the timeout of the deletion. */
const TOMBSTONE_MS = 30_000;
const TOMBSTONE_POLL_MS = 20;

const DECODERS = {
  text: (bytes) => bytes.toString(),
  json: (bytes) => JSON.parse(bytes.toString()),
  arrayBuffer: (bytes) => new Uint8Array(bytes).buffer,
  stream: (bytes) => new Blob([bytes]).stream(),
};

export class KvNamespace {
  #store;
  /** The keys that have not been checked for expiry since the store was last listed. */
  #unchecked = [];

  constructor(store) {
    this.#store = store;
  }

  async get(key, options) {
    return this.#get(key, options, (value) => value);
  }

  async getWithMetadata(key, options) {
    if (!Array.isArray(key))
      return this.#get(key, options, (value, metadata) => ({ value, metadata, cacheStatus: null }));
    return this.#get(key, options, (value, metadata, exists) => (exists ? { value, metadata } : null));
  }

  async put(key, value, options) {
    const name = checkKey('PUT', key);
    const header = createHeader(options ?? {});
    const bytes = encode(header, await toBytes(value));
    if (header.expiration) this.#purge();

    const unlessPurging = (current) => (current && decode(current).purgingUntil > Date.now() ? undefined : bytes);
    while (!this.#store.update(name, unlessPurging)) await sleep(TOMBSTONE_POLL_MS);
  }

  async delete(key) {
    this.#store.delete(checkKey('DELETE', key));
  }

  async list(options) {
    const prefix = options?.prefix ?? '';
    const limit = options?.limit > 0 ? Math.trunc(options.limit) : LIST_KEYS_MAX;
    if (limit > LIST_KEYS_MAX) {
      const problem = `Invalid key_count_limit of ${limit}. Please specify an integer less than ${LIST_KEYS_MAX}.`;
      throw failure('GET', 400, problem);
    }

    // Keys are ordered by their UTF-8 bytes, so they are compared as strings of those bytes.
    const after = Buffer.from(options?.cursor ?? '', 'base64').toString('latin1');
    let first = [];
    for (const page of this.#store.pages()) {
      const matching = page.filter((key) => key.startsWith(prefix)).map(toByteString);
      first = [...new Set([...first, ...matching.filter((key) => key > after)])].sort().slice(0, limit + 1);
    }

    const keys = [];
    for (const key of first.slice(0, limit)) {
      const name = Buffer.from(key, 'latin1').toString();
      const entry = this.#read(name);
      if (entry) keys.push({ name, ...withoutValue(entry) });
    }
    if (first.length <= limit) return { keys, list_complete: true, cacheStatus: null };
    const cursor = Buffer.from(first[limit - 1], 'latin1').toString('base64');
    return { keys, list_complete: false, cursor, cacheStatus: null };
  }

  #get(keys, options, toResult) {
    const type = (typeof options === 'string' ? options : options?.type) ?? 'text';
    const get = (key) => {
      const entry = this.#read(checkKey('GET', key));
      return toResult(entry ? DECODERS[type](entry.value) : null, entry?.metadata ?? null, entry !== undefined);
    };

    if (!Array.isArray(keys)) {
      if (Object.hasOwn(DECODERS, type)) return get(keys);
      throw new TypeError('Unknown response type. Possible types are "text", "arrayBuffer", "json", and "stream".');
    }
    if (type !== 'text' && type !== 'json') {
      throw failure('GET_BULK', 400, `"${type}" is not a valid type. Use "json" or "text"`);
    }
    if (keys.length > BULK_KEYS_MAX)
      throw failure('GET_BULK', 400, `You can request a maximum of ${BULK_KEYS_MAX} keys`);
    return new Map(keys.map((key) => [key, get(key)]));
  }

  #read(key) {
    const bytes = this.#store.get(key);
    const entry = bytes && decode(bytes);
    return entry && !isExpired(entry) ? entry : undefined;
  }

  /** Checks keys in random order, so that short-lived processes together reach all of them. */
  #purge() {
    if (this.#unchecked.length === 0) this.#unchecked = [...this.#store.pages()].flat();
    const keys = this.#unchecked;

    for (let count = 0; count < PURGE_KEYS && keys.length > 0; count++) {
      const index = Math.floor(Math.random() * keys.length);
      const key = keys[index];
      keys[index] = keys.at(-1);
      keys.pop();

      const isClaimed = this.#store.update(key, (current) => {
        const entry = current && decode(current);
        if (!entry || !isExpired(entry) || entry.purgingUntil > Date.now()) return undefined;
        return encode({ expiration: 1, purgingUntil: Date.now() + TOMBSTONE_MS }, Buffer.alloc(0));
      });
      if (isClaimed) this.#store.delete(key);
    }
  }
}

const failure = (method, status, problem) => new Error(`KV ${method} failed: ${status} ${problem}`);
const isExpired = ({ expiration }) => expiration * 1000 <= Date.now();
const withoutValue = ({ value: _, ...header }) => header;
const toByteString = (key) => (/^[ -~]*$/.test(key) ? key : Buffer.from(key).toString('latin1'));
const hasMark = (bytes) => bytes[0] === HEADER_MARK[0] && HEADER_MARK.every((byte, index) => bytes[index] === byte);

function checkKey(method, key) {
  const name = `${key}`;
  if (name === '') throw new TypeError('Key name cannot be empty.');
  if (name === '.' || name === '..') throw new TypeError(`"${name}" is not allowed as a key name.`);

  const length = Buffer.byteLength(name);
  if (length <= KEY_BYTES_MAX) return name;
  throw failure(method, 414, `UTF-8 encoded length of ${length} exceeds key length limit of ${KEY_BYTES_MAX}.`);
}

function createHeader({ expiration, expirationTtl, metadata }) {
  const header = {};
  const now = Math.floor(Date.now() / 1000);

  if (expirationTtl !== undefined) {
    header.expiration = now + Math.trunc(expirationTtl);
    if (!(expirationTtl >= TTL_SECONDS_MIN && Number.isFinite(header.expiration))) {
      const problem = `Expiration TTL must be at least ${TTL_SECONDS_MIN}.`;
      throw failure('PUT', 400, `Invalid expiration_ttl of ${expirationTtl}. ${problem}`);
    }
  } else if (expiration !== undefined) {
    header.expiration = Math.trunc(expiration);
    if (!(expiration >= now + TTL_SECONDS_MIN && Number.isFinite(header.expiration))) {
      const problem = `Expiration times must be at least ${TTL_SECONDS_MIN} seconds in the future.`;
      throw failure('PUT', 400, `Invalid expiration of ${expiration}. ${problem}`);
    }
  }

  if (metadata !== undefined && metadata !== null) {
    const length = Buffer.byteLength(JSON.stringify(metadata));
    if (length > METADATA_BYTES_MAX) {
      throw failure('PUT', 413, `Metadata length of ${length} exceeds limit of ${METADATA_BYTES_MAX}.`);
    }
    header.metadata = metadata;
  }
  return header;
}

async function toBytes(value) {
  if (typeof value !== 'object' || value === null) return Buffer.from(`${value}`);
  if (value instanceof ArrayBuffer) return Buffer.from(value);
  if (ArrayBuffer.isView(value)) return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
  if (!(value instanceof ReadableStream)) {
    throw new TypeError(
      'KV put() accepts only strings, ArrayBuffers, ArrayBufferViews, and ReadableStreams as values.',
    );
  }

  const chunks = [];
  let length = 0;
  for await (const chunk of value) {
    length += chunk.byteLength;
    if (!(length <= VALUE_BYTES_MAX)) {
      throw failure('PUT', 413, `Value length of ${length} exceeds limit of ${VALUE_BYTES_MAX}.`);
    }
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

function encode(header, value) {
  if (Object.keys(header).length === 0 && !hasMark(value)) return value;
  return Buffer.concat([HEADER_MARK, Buffer.from(`${JSON.stringify(header)}\n`), value]);
}

function decode(stored) {
  const bytes = Buffer.from(stored.buffer, stored.byteOffset, stored.byteLength);
  if (!hasMark(bytes)) return { value: bytes };

  const end = bytes.indexOf(0x0a);
  try {
    return { ...JSON.parse(bytes.toString('utf8', HEADER_MARK.length, end)), value: bytes.subarray(end + 1) };
  } catch {
    // Another client has stored bytes that only start like a header.
    return { value: bytes };
  }
}
