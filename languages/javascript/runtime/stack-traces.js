// Implements V8's stack trace API (https://v8.dev/docs/stack-trace-api) on the engine's.
//
// The engine formats a stack when the error is created. V8 does it on first use, after a constructor has set the name
// and the code.

const { captureStackTrace: captureNatively } = Error;
const setNativeFormatter = Object.getOwnPropertyDescriptor(Error, 'prepareStackTrace').set.bind(Error);
/** The name that build/snapshot.mjs gives to the runtime's script. */
const RUNTIME = 'node:internal/coracle';

/** The call sites of each object whose stack has not been read yet. */
const unformatted = new WeakMap();
const formatted = new WeakMap();
let format = (_global, error, sites) => [Error.prototype.toString.call(error), ...sites].join('\n    at ');

const STACK = {
  configurable: true,
  enumerable: false,
  get() {
    const sites = unformatted.get(this);
    if (sites) STACK.set.call(this, format(globalThis, this, sites.filter(isVisible)));
    // An old way to subclass an error is to use one as the prototype.
    return formatted.has(this) ? formatted.get(this) : Object.getPrototypeOf(this)?.stack;
  },
  set(value) {
    unformatted.delete(this);
    formatted.set(this, value);
  },
};

export function setStackFormatter(callback) {
  format = callback;
}

/** Returns the call sites of an error, unless its stack has been read. */
export const callSitesOf = (error) => unformatted.get(error)?.filter(isVisible) ?? [];

/** V8 shows neither the runtime's own frames nor those of `call` and `apply`. */
function isVisible(site) {
  return site.isNative()
    ? !/^(JS_|llhttp_|(call|apply)$)/.test(site.getFunctionName())
    : site.getFileName() !== RUNTIME;
}

export function installStackTraces() {
  let isCapturing = false;
  // The engine also calls this for any value that is thrown, or thrown again.
  setNativeFormatter((target, sites) => {
    if (isCapturing) {
      unformatted.set(target, sites);
    } else if (Error.isError(target) && !Object.hasOwn(target, 'stack')) {
      unformatted.set(target, sites);
      Reflect.defineProperty(target, 'stack', STACK);
    }
    return '';
  });
  Error.captureStackTrace = function captureStackTrace(target, caller) {
    if (Object(target) !== target) throw new TypeError(`Invalid argument ${String(target)}`);
    isCapturing = true;
    captureNatively(target, typeof caller === 'function' ? caller : captureStackTrace);
    isCapturing = false;
    Object.defineProperty(target, 'stack', STACK);
  };

  const prototype = Object.getPrototypeOf(unformatted.get(new Error())[0]);
  for (const [name, value] of Object.entries(CALL_SITE)) {
    Object.defineProperty(prototype, name, { value, configurable: true, writable: true });
  }
}

/** The methods that the engine lacks. It does not record receivers or asynchronous frames. */
const CALL_SITE = {
  getEvalOrigin: () => undefined,
  getMethodName: () => null,
  getPromiseIndex: () => null,
  getThis: () => undefined,
  getTypeName: () => null,
  isAsync: () => false,
  isEval: () => false,
  isPromiseAll: () => false,
  isToplevel: () => true,
  getScriptNameOrSourceURL() {
    return this.getFileName();
  },
  toString() {
    const position = `${this.getFileName()}:${this.getLineNumber()}:${this.getColumnNumber()}`;
    const location = this.isNative() ? '<anonymous>' : position;
    const name = this.getFunctionName();
    return name ? `${name} (${location})` : location;
  },
};
