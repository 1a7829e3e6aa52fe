// Finds an application's handlers: methods of its default export, or listeners as in a service worker.
import { WorkerEntrypoint } from './cloudflare-workers.js';

const listeners = new Map();

export function addEventListener(type, listener) {
  listeners.set(type, (listeners.get(type) ?? new Set()).add(listener));
}

export function removeEventListener(type, listener) {
  listeners.get(type)?.delete(listener);
}

/** Returns `(event, env, context) => result` for `fetch` or `scheduled`, if the application handles it. */
export function findHandler({ default: exported }, type) {
  if (exported?.prototype instanceof WorkerEntrypoint) {
    if (!exported.prototype[type]) return undefined;
    return (event, env, context) => new exported(context, env)[type](event);
  }
  if (typeof exported?.[type] === 'function') return exported[type].bind(exported);
  if (!listeners.has(type)) return undefined;
  return type === 'fetch' ? dispatchFetch : (controller, _, context) => notify(type, { ...context, ...controller });
}

export function reportRejection(reason, promise) {
  if (!isPrevented('unhandledrejection', { reason, promise })) console.error('unhandled rejection:', reason);
}

export function reportException(error) {
  if (!isPrevented('error', { error, message: error?.message })) console.error('uncaught exception:', error);
}

function isPrevented(type, details) {
  let result = false;
  notify(type, { ...details, preventDefault: () => (result = true) });
  return result;
}

function dispatchFetch(request, _, context) {
  let response;
  const respondWith = (value) => {
    if (response !== undefined) throw new TypeError('respondWith has already been called');
    response = value;
  };
  notify('fetch', { ...context, request, respondWith }, () => response !== undefined);
  return response;
}

function notify(type, event, isDone) {
  event.type = type;
  for (const listener of listeners.get(type) ?? []) {
    if (typeof listener === 'function') listener(event);
    else listener.handleEvent(event);
    if (isDone?.()) return;
  }
}
