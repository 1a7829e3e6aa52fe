// `Headers` of the Fetch standard. As in other server runtimes, no header is forbidden. All headers are mutable.

/** Alternating lowercase names and values. */
export const LIST = Symbol('list');
export const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
/** The engine interprets regular expressions, so short strings are validated only once. */
const CACHED_STRINGS_MAX = 512;
const CACHED_LENGTH_MAX = 128;

const toName = cached((name) => {
  if (!TOKEN.test(name)) throw new TypeError(`invalid header name: ${JSON.stringify(name)}`);
  return name.toLowerCase();
});

const toValue = cached((text) => {
  let [start, end] = [0, text.length];
  while (start < end && ' \t\r\n'.includes(text[start])) start++;
  while (start < end && ' \t\r\n'.includes(text[end - 1])) end--;
  const value = text.slice(start, end);
  if (/[\0\r\n\u0100-\uffff]/.test(value)) throw new TypeError('invalid header value: expected one line of Latin-1');
  return value;
});

export class Headers {
  constructor(init) {
    this[LIST] = toList(init);
  }

  append(name, value) {
    this[LIST].push(toName(name), toValue(value));
  }

  delete(name) {
    name = toName(name);
    for (let at; (at = find(this[LIST], name)) >= 0; ) this[LIST].splice(at, 2);
  }

  get(name) {
    const values = valuesOf(this[LIST], (name = toName(name)));
    return values.length > 1 ? values.join(name === 'cookie' ? '; ' : ', ') : (values[0] ?? null);
  }

  getSetCookie() {
    return valuesOf(this[LIST], 'set-cookie');
  }

  has(name) {
    return find(this[LIST], toName(name)) >= 0;
  }

  set(name, value) {
    value = toValue(value);
    this.delete(name);
    this[LIST].push(toName(name), value);
  }

  forEach(callback, receiver) {
    for (const [name, value] of this) callback.call(receiver, value, name, this);
  }

  entries() {
    const entries = [];
    for (const name of new Set(this[LIST].filter((_, at) => at % 2 === 0).sort())) {
      if (name === 'set-cookie') for (const value of this.getSetCookie()) entries.push([name, value]);
      else entries.push([name, this.get(name)]);
    }
    return entries.values();
  }

  keys() {
    return Array.from(this, (entry) => entry[0]).values();
  }

  values() {
    return Array.from(this, (entry) => entry[1]).values();
  }

  [Symbol.iterator]() {
    return this.entries();
  }
}

/** Returns `Headers` that share a list. */
export function wrap(list) {
  const headers = new Headers();
  headers[LIST] = list;
  return headers;
}

export function toList(init) {
  const list = [];
  if (init === undefined) return list;
  if (init === null || typeof init !== 'object') throw new TypeError('invalid headers: expected an object');
  if (init instanceof Headers) return init[LIST].slice();
  if (init[Symbol.iterator]) {
    for (const entry of init) {
      const pair = typeof entry === 'object' ? [...entry] : [];
      if (pair.length !== 2) throw new TypeError('invalid header: expected a name and a value');
      list.push(toName(pair[0]), toValue(pair[1]));
    }
  } else {
    const names = Object.keys(init);
    for (let i = 0; i < names.length; i++) list.push(toName(names[i]), toValue(init[names[i]]));
  }
  return list;
}

export function find(list, name, from = 0) {
  let at = list.indexOf(name, from);
  while (at % 2 === 1) at = list.indexOf(name, at + 1);
  return at;
}

function valuesOf(list, name) {
  const values = [];
  for (let at = 0; (at = find(list, name, at)) >= 0; at += 2) values.push(list[at + 1]);
  return values;
}

function cached(normalize) {
  const results = new Map();
  return (input) => {
    let result = results.get(input);
    if (result !== undefined) return result;
    result = normalize((input = `${input}`));
    if (results.size === CACHED_STRINGS_MAX) results.clear();
    if (input.length <= CACHED_LENGTH_MAX) results.set(input, result);
    return result;
  };
}
