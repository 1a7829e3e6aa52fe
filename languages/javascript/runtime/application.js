// Loads the application that bundle.mjs wrote, and translates positions in it to positions in the source files.
import { modules } from 'coracle:engine';
import { getEnvironment } from 'wasi:cli/environment@0.2.10';
import { getDirectories } from 'wasi:filesystem/preopens@0.2.10';
import { afterRequest } from './loop.js';

const DIRECTORY = 'usr/lib/javascript';
const READ_BYTES = 1n << 20n;

const listeners = new Set();
let positions;

// The engine's `FetchEvent` can be dispatched only once in an instance.
for (const [name, change] of [
  ['addEventListener', 'add'],
  ['removeEventListener', 'delete'],
]) {
  const original = globalThis[name];
  globalThis[name] = (type, listener, options) =>
    void (type === 'fetch' ? listeners[change](listener) : original(type, listener, options));
}

/** Runs the top-level code, and returns a function from a request and its context to a response. */
export async function load() {
  const env = Object.fromEntries(getEnvironment());
  const host = { modules: { ...modules, 'coracle:runtime': { afterRequest } } };
  // biome-ignore lint/security/noGlobalEval lint/complexity/noCommaOperator: runs the application in the global scope
  await (0, eval)(read('app.js'))(host);
  const app = host.main.default;
  if (typeof app?.fetch === 'function') return (request, context) => app.fetch(request, env, context);
  if (listeners.size > 0) return dispatch;
  throw new TypeError('the main module has neither a default export with a fetch method nor a fetch event listener');
}

/** Returns the frames of a stack trace that belong to the application. */
export function formatStack(stack) {
  return Array.from(`${stack}`.matchAll(/^(.*)@\/usr\/lib\/javascript\/app\.js:(\d+):\d+$/gm), ([, name, line]) => {
    positions ??= JSON.parse(read('positions.json'));
    const file = positions.files[positions.lines[line * 2 - 2]];
    return file ? `\n    at ${name || '<anonymous>'} (${file}:${positions.lines[line * 2 - 1]})` : '';
  }).join('');
}

export class FetchEvent {
  type = 'fetch';
  response;

  constructor(request, context) {
    this.request = request;
    this.waitUntil = context.waitUntil;
  }

  respondWith(response) {
    if (this.response) throw new DOMException('respondWith has already been called', 'InvalidStateError');
    this.response = response;
  }
}

function dispatch(request, context) {
  const event = new FetchEvent(request, context);
  for (const listener of listeners) {
    if (typeof listener === 'function') listener(event);
    else listener.handleEvent(event);
    if (event.response) return event.response;
  }
  throw new TypeError('no fetch event listener called respondWith');
}

function read(name) {
  const directories = getDirectories();
  const decoder = new TextDecoder();
  let file;
  try {
    const root = directories.find(([, path]) => path === '/');
    if (!root) throw new Error('no directory is mounted at /');
    file = root[0].openAt({ symlinkFollow: true }, `${DIRECTORY}/${name}`, {}, { read: true });
    let text = '';
    for (let chunk, at = 0; (chunk = file.read(READ_BYTES, BigInt(at))[0]).length > 0; at += chunk.length) {
      text += decoder.decode(chunk, { stream: true });
    }
    return text;
  } catch (error) {
    throw new Error(`failed to read /${DIRECTORY}/${name}: ${error.message}`);
  } finally {
    for (const [descriptor] of [[file], ...directories]) descriptor?.[Symbol.dispose]();
  }
}
