// Caches whose keys come from application input.

/** A map that starts over when it is full. */
export class BoundedCache {
  #entries = new Map();
  #capacity;

  constructor(capacity) {
    this.#capacity = capacity;
  }

  get(key) {
    return this.#entries.get(key);
  }

  /** Returns `value`. */
  set(key, value) {
    if (this.#entries.size >= this.#capacity) {
      this.#entries.clear();
    }
    this.#entries.set(key, value);
    return value;
  }
}

/** Enough for the distinct formats of a large application. */
const MAX_CACHED_FORMATTERS = 128;

/** Wraps `create(locales, options)` so that equal arguments return the same object. */
export function cacheByArguments(create) {
  const cache = new BoundedCache(MAX_CACHED_FORMATTERS);
  return (locales, options) => {
    const key = argumentsKey(locales, options);
    if (key === undefined) {
      return create(locales, options);
    }
    return cache.get(key) ?? cache.set(key, create(locales, options));
  };
}

/** Returns undefined unless the arguments are plain data. */
function argumentsKey(locales, options) {
  let key;
  if (locales === undefined) {
    key = '';
  } else if (typeof locales === 'string' || (Array.isArray(locales) && locales.every(isString))) {
    key = JSON.stringify(locales);
  } else {
    return undefined;
  }

  if (options === undefined) {
    return key;
  }
  if (options === null || Object.getPrototypeOf(options) !== Object.prototype) {
    return undefined;
  }
  for (const name in options) {
    const value = options[name];
    const type = typeof value;
    if (type === 'object' || type === 'function' || type === 'symbol') {
      return undefined;
    }
    key += `,${name}:${type === 'string' ? JSON.stringify(value) : value}`;
  }
  return key;
}

function isString(value) {
  return typeof value === 'string';
}
