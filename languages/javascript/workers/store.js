// A store of `wasi:keyvalue`, with errors that name it.

/** How often an update can lose against other writers before it fails. */
const UPDATE_ATTEMPTS_MAX = 100;

export class Store {
  #host;
  #name;
  #bucket;

  /** `host` has `open`, `Cas`, and `swap` from `wasi:keyvalue`. */
  constructor(host, name) {
    this.#host = host;
    this.#name = name;
  }

  get(key) {
    return this.#use('read', (bucket) => bucket.get(key));
  }

  delete(key) {
    this.#use('write', (bucket) => bucket.delete(key));
  }

  /** Yields arrays of keys. Their order depends on the back end, and Redis can repeat a key. */
  *pages() {
    let page;
    do {
      page = this.#use('list', (bucket) => bucket.listKeys(page?.cursor));
      yield page.keys;
    } while (page.cursor !== undefined);
  }

  /** Atomically stores `change(current)`, unless that is undefined. Returns whether it did. */
  update(key, change) {
    return this.#use('write', (bucket) => {
      let snapshot = this.#host.Cas.new(bucket, key);
      try {
        for (let attempt = 0; attempt < UPDATE_ATTEMPTS_MAX; attempt++) {
          const value = change(snapshot.current());
          if (value === undefined) return false;

          const consumed = snapshot;
          snapshot = undefined;
          snapshot = this.#swap(consumed, value);
          if (!snapshot) return true;
        }
      } finally {
        snapshot?.[Symbol.dispose]();
      }
      throw this.#error('write', { val: 'too many conflicting updates' });
    });
  }

  /** Returns a newer snapshot if the value has changed. */
  #swap(snapshot, value) {
    try {
      this.#host.swap(snapshot, value);
    } catch (error) {
      if (error.payload?.tag === 'cas-failed') return error.payload.val;
      throw error.payload ? this.#error('write', error.payload.val) : error;
    }
  }

  #use(verb, operation) {
    try {
      this.#bucket ??= this.#host.open(this.#name);
      return operation(this.#bucket);
    } catch (error) {
      throw error.payload ? this.#error(verb, error.payload) : error;
    }
  }

  #error(verb, { tag, val }) {
    return new Error(`failed to ${verb} key-value store "${this.#name}": ${val ?? tag.replaceAll('-', ' ')}`);
  }
}
