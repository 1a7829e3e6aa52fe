// Checks `AsyncLocalStorage`. This is a separate application, because importing it changes how all code is compiled.
import { AsyncLocalStorage } from 'node:async_hooks';

const storage = await Promise.resolve(new AsyncLocalStorage());

async function readLater() {
  await null;
  return new Promise((resolve) => setTimeout(() => resolve(storage.getStore())));
}

export default {
  async fetch() {
    const stores = await Promise.all(['a', 'b'].map((store) => storage.run(store, readLater)));
    return Response.json([...stores, storage.getStore()]);
  },
};
