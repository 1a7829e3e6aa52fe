// `wasi:keyvalue` in memory. Like Redis, it lists keys out of order and can repeat them.
import { Store } from '../../workers/store.js';

const PAGE_KEYS = 3;

export function createHost(values = new Map()) {
  const bucket = {
    get: (key) => values.get(key),
    delete: (key) => values.delete(key),
    listKeys(cursor = '0') {
      const keys = [...values.keys()].reverse();
      const end = Number(cursor) + PAGE_KEYS;
      return { keys: keys.slice(Number(cursor), end + 1), cursor: end < keys.length ? `${end}` : undefined };
    },
  };
  const snapshot = (key) => {
    const value = values.get(key);
    return { key, current: () => value, [Symbol.dispose]() {} };
  };
  const swap = ({ key, current }, value) => {
    if (values.get(key) !== current()) {
      throw Object.assign(new Error(), { payload: { tag: 'cas-failed', val: snapshot(key) } });
    }
    values.set(key, new Uint8Array(value));
  };
  return { bucket, open: () => bucket, Cas: { new: (_, key) => snapshot(key) }, swap };
}

export const createStore = (values) => new Store(createHost(values), 'test');
