// The module `coracle:kv`. A store holds no host resource between operations, so it needs no closing.
import { Cas, increment, swap } from 'wasi:keyvalue/atomics@0.2.0-draft2';
import { open } from 'wasi:keyvalue/store@0.2.0-draft2';
import { fromInteger, hostError, toBytes, toInteger } from './values.js';

/** How often `update` can lose against other writers before it fails. */
const UPDATE_ATTEMPTS_MAX = 100;

const encode = (value) => (typeof value === 'string' ? new TextEncoder().encode(value) : toBytes(value));
const decode = (bytes) => (bytes ? new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes) : null);

export const openStore = (name = 'default') => new Store(name);

class Store {
  #name;

  constructor(name) {
    this.#name = name;
  }

  get(key) {
    return decode(this.getBytes(key));
  }

  getBytes(key) {
    return this.#use('read', key, (bucket) => bucket.get(key)) ?? null;
  }

  getJson(key) {
    return JSON.parse(this.get(key));
  }

  has(key) {
    return this.#use('read', key, (bucket) => bucket.exists(key));
  }

  set(key, value, options) {
    if (options !== undefined) throw new TypeError('invalid argument: options such as expiry are not supported');
    this.#use('write', key, (bucket) => bucket.set(key, encode(value)));
  }

  setJson(key, value, options) {
    this.set(key, JSON.stringify(value), options);
  }

  delete(key) {
    this.#use('write', key, (bucket) => bucket.delete(key));
  }

  increment(key, delta = 1) {
    return fromInteger(this.#use('write', key, (bucket) => increment(bucket, key, toInteger(delta))));
  }

  update(key, change) {
    let snapshot = this.#use('read', key, (bucket) => Cas.new(bucket, key));
    try {
      for (let attempt = 0; attempt < UPDATE_ATTEMPTS_MAX; attempt++) {
        const value = change(decode(snapshot.current()));
        const [bytes, consumed] = [encode(value), snapshot];
        snapshot = undefined;
        try {
          swap(consumed, bytes);
          return value;
        } catch (error) {
          if (error.payload?.tag !== 'cas-failed') throw this.#error('write', error.payload?.val) ?? error;
          snapshot = error.payload.val;
        }
      }
      throw this.#error('write', { tag: 'other', val: 'too many conflicting updates' });
    } finally {
      snapshot?.[Symbol.dispose]();
    }
  }

  *keys() {
    let page;
    do {
      page = this.#use('list', '', (bucket) => bucket.listKeys(page?.cursor));
      yield* page.keys;
    } while (page.cursor != null);
  }

  #use(verb, key, operation) {
    if (typeof key !== 'string') throw new TypeError('invalid key: expected a string');
    let bucket;
    try {
      return operation((bucket = open(this.#name)));
    } catch (error) {
      throw this.#error(verb, error.payload) ?? error;
    } finally {
      bucket?.[Symbol.dispose]();
    }
  }

  #error(verb, payload) {
    return hostError(`${verb} key-value store "${this.#name}"`, payload);
  }
}
