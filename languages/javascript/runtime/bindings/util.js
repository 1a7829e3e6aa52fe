// Reflection for `util.inspect`, and other helpers of the library.
import { native } from '../engine.js';
import { host } from '../host.js';
import { callSitesOf } from '../stack-traces.js';
import { privateSymbols } from './defaults.js';
import { parseEnv } from './options.js';
import { checks } from './types.js';

const HANDLE_FILE = 3;
const INDEX = /^(0|[1-9]\d{0,9})$/;
const INTERNAL_FRAMES_MAX = 32;

const { then } = Promise.prototype;

export default function util({ binding, require }) {
  const { ONLY_ENUMERABLE, SKIP_SYMBOLS, kPending } = binding.constants;
  return {
    privateSymbols,
    parseEnv,
    arrayBufferViewHasBuffer: () => true,
    constructSharedArrayBuffer: (length) => new SharedArrayBuffer(length),
    getConstructorName: (value) => Object.getPrototypeOf(value)?.constructor?.name ?? 'Object',
    getSharedArrayBufferGrowable: Object.getOwnPropertyDescriptor(SharedArrayBuffer.prototype, 'growable').get,
    // The standard streams are read and written like files.
    guessHandleType: () => HANDLE_FILE,
    isInsideNodeModules: () => /\/node_modules\//.test(applicationFrames(1)[0]?.getFileName()),
    markPromiseAsHandled: (promise) => void then.call(promise, undefined, () => {}),
    // The engine cannot read an iterator or a weak collection without changing it.
    previewEntries: (_value, hasShape) => (hasShape ? [[], false] : []),

    /** `source` is the ID of a module that exports the keys, or has the ID of a module for each key. */
    defineLazyProperties(target, source, keys, enumerable = true) {
      for (const key of keys) {
        const define = (object, value, isEnumerable) =>
          Object.defineProperty(object, key, { value, writable: true, configurable: true, enumerable: isEnumerable });
        const load = () => (typeof source === 'string' ? require(source)[key] : require(source[key]));
        Object.defineProperty(target, key, {
          get: () => define(target, load(), enumerable)[key],
          // The target can be a prototype, which an assignment to an instance must not change.
          set(value) {
            define(this, value, enumerable || this !== target);
          },
          configurable: true,
          enumerable,
        });
      }
    },
    getCallerLocation() {
      const [site] = applicationFrames(1);
      return site && [site.getLineNumber(), site.getColumnNumber(), site.getFileName()];
    },
    getCallSites(count) {
      return applicationFrames(count).map((site) => ({
        functionName: site.getFunctionName() ?? '',
        scriptName: site.getFileName(),
        lineNumber: site.getLineNumber(),
        column: site.getColumnNumber(),
        columnNumber: site.getColumnNumber(),
      }));
    },
    getOwnNonIndexProperties(object, filter) {
      return Reflect.ownKeys(object).filter((key) => {
        if (typeof key === 'symbol' ? filter & SKIP_SYMBOLS : INDEX.test(key) && key < 2 ** 32 - 1) return false;
        return !(filter & ONLY_ENUMERABLE) || Object.prototype.propertyIsEnumerable.call(object, key);
      });
    },
    getPromiseDetails(promise) {
      const state = native.JS_PromiseState(promise);
      return state === kPending ? [state] : [state, native.JS_PromiseResult(promise)];
    },
    getProxyDetails(value, withHandler = true) {
      if (!checks.isProxy(value)) return undefined;
      try {
        const target = native.JS_GetProxyTarget(value);
        return withHandler ? [target, native.JS_GetProxyHandler(value)] : target;
      } catch {
        // The proxy has been revoked.
        return withHandler ? [null, null] : null;
      }
    },
    sleep(milliseconds) {
      const pollable = host('wasi:clocks/monotonic-clock').subscribeDuration(milliseconds * 1e6);
      pollable.block();
      pollable[Symbol.dispose]();
    },
  };
}

function applicationFrames(count) {
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = count + INTERNAL_FRAMES_MAX;
  const sites = callSitesOf(new Error());
  Error.stackTraceLimit = stackTraceLimit;
  return sites.filter((site) => !site.isNative() && !site.getFileName().startsWith('node:')).slice(0, count);
}
