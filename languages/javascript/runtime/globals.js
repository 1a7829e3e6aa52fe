// Replaces the engine's globals that depend on its event loop or on its `fetch` event, and adds missing ones.
import { FetchEvent, formatStack } from './application.js';
import { Body } from './body.js';
import { fetch } from './fetch.js';
import { Headers } from './headers.js';
import { clearTimeout, run, setInterval, setTimeout } from './loop.js';
import { Request, Response } from './messages.js';

const CAUSES_MAX = 5;

for (const [name, value] of Object.entries({ FetchEvent, Headers, Request, Response })) {
  Object.defineProperty(value, 'name', { value: name });
  Object.defineProperty(value.prototype, Symbol.toStringTag, { value: name, configurable: true });
  globalThis[name] = value;
}
Object.assign(globalThis, { clearInterval: clearTimeout, clearTimeout, fetch, setInterval, setTimeout });
// The engine's `location` throws outside its `fetch` event.
delete globalThis.location;

const enqueue = globalThis.queueMicrotask;
globalThis.queueMicrotask = (callback) => enqueue(() => run(callback, []));
Symbol.dispose ??= Symbol.for('dispose');

// The engine's version does not throw, and crashes later.
AbortSignal.prototype.throwIfAborted = function () {
  if (this.aborted) throw this.reason;
};

AbortSignal.timeout = (delay) => {
  const controller = new AbortController();
  setTimeout(() => controller.abort(new DOMException('The operation timed out.', 'TimeoutError')), delay);
  return controller.signal;
};

// The engine frees the parameters together with their URL, even if the application still refers to them.
const OWNER = Symbol('owner');
const searchParams = Object.getOwnPropertyDescriptor(URL.prototype, 'searchParams').get;
Object.defineProperty(URL.prototype, 'searchParams', {
  get() {
    return Object.defineProperty(searchParams.call(this), OWNER, { value: this });
  },
});

// The engine's value is not relative to the Unix epoch.
let timeOrigin;
Object.defineProperty(performance, 'timeOrigin', { get: () => (timeOrigin ??= Date.now() - performance.now()) });

Blob.prototype.stream = function () {
  return new Body(this).toStream();
};

ReadableStream.from ??= (iterable) => {
  const iterator = iterable[Symbol.asyncIterator]?.() ?? iterable[Symbol.iterator]();
  const pull = async (controller) => {
    const { done, value } = await iterator.next();
    if (done) controller.close();
    else controller.enqueue(await value);
  };
  return new ReadableStream({ pull, cancel: (reason) => iterator.return?.(reason) }, { highWaterMark: 0 });
};

ReadableStream.prototype[Symbol.asyncIterator] ??= ReadableStream.prototype.values = async function* (options) {
  const reader = this.getReader();
  try {
    for (let next; !(next = await reader.read()).done; ) yield next.value;
  } finally {
    const canceled = options?.preventCancel || reader.cancel();
    reader.releaseLock();
    await canceled;
  }
};

for (const level of ['debug', 'error', 'info', 'log', 'warn']) {
  const print = console[level];
  console[level] = (...values) => print(...values.map((value) => describe(value, 0)));
}

function describe(value, depth) {
  if (value instanceof Headers) return Object.fromEntries(value);
  if (!(value instanceof Error)) return value;
  const hasCause = value.cause instanceof Error && depth < CAUSES_MAX;
  const cause = hasCause ? `\ncaused by ${describe(value.cause, depth + 1)}` : '';
  return `${value.name}: ${value.message}${formatStack(value.stack)}${cause}`;
}
