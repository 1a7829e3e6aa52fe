// The modules that need no file: the library, and the interfaces of the host.
import { assetNames, hasAsset, runAsset } from '../assets.js';
import { startTracking } from '../context.js';
import { rejects } from '../errors.js';
import { host, interfaceNames } from '../host.js';

const CONTEXT_MODULE = 'internal/async_local_storage/async_context_frame';
const RESOLVE_MODULE = 'internal/modules/esm/resolve';
const FETCH_MODULE = 'internal/deps/undici/undici';

/** The library sets its loaders during the bootstrap. `perContext` has the exports of its first scripts. */
export const loaders = {
  perContext: {},
  internalBinding: (name) => loaders.internalBinding(name),
  require: (id) => loaders.require(id),
};

export function compileBuiltin(id) {
  if (id === CONTEXT_MODULE) startTracking();
  if (id === RESOLVE_MODULE) return compileResolver;
  if (id === FETCH_MODULE) return compileFetch;
  if (id === 'ffi') return rejects('node:ffi');
  if (id === 'inspector') return defineInspector;
  if (hasAsset(`node:${id}.js`)) return runAsset(`node:${id}.js`);
  return (exports) => Object.assign(exports, host(id));
}

/** `import` would take the name of an interface for a URL. */
function compileResolver(exports, require, module, ...others) {
  runAsset(`node:${RESOLVE_MODULE}.js`)(exports, require, module, ...others);
  const { defaultResolve } = module.exports;
  module.exports.defaultResolve = (specifier, context) =>
    defaultResolve(interfaceNames.includes(specifier) ? `node:${specifier}` : specifier, context);
}

/** `fetch` offers HTTP/2 to servers, but it would need `node:http2` for those that accept. */
function compileFetch(exports, require, ...others) {
  const connect = (options) => require('tls').connect({ ...options, ALPNProtocols: ['http/1.1'] });
  const requireWithoutHttp2 = (id) => (id === 'node:tls' ? { __proto__: require(id), connect } : require(id));
  runAsset(`node:${FETCH_MODULE}.js`)(exports, requireWithoutHttp2, ...others);
}

/** The library's module throws when it is loaded, but Next.js and error reporters load it to look for a debugger. */
function defineInspector(exports) {
  exports.url = () => undefined;
  for (const name of ['Session', 'close', 'open', 'waitForDebugger']) exports[name] = rejects(`inspector.${name}`);
}

export default function builtins() {
  const library = assetNames().filter((name) => name.startsWith('node:'));
  return {
    builtinIds: [...library.map((name) => name.slice('node:'.length, -'.js'.length)), ...interfaceNames],
    compileFunction: compileBuiltin,
    config: JSON.stringify({ target_defaults: {}, variables: {} }),
    hasCachedBuiltins: () => true,
    setInternalLoaders: (internalBinding, require) => Object.assign(loaders, { internalBinding, require }),
  };
}
