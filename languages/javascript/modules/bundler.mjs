// Runs Rolldown with the modules and globals in the JavaScript reference. Each is bundled only if the application
// refers to it. Most come from jco, which does not export its plugins, so this file depends on the version of jco.
import { readFileSync, realpathSync } from 'node:fs';
import { createRequire, isBuiltin } from 'node:module';
import { join, relative } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';

const local = (file) => fileURLToPath(new URL(file, import.meta.url));
const VIRTUAL = '\0coracle:';
const STD = '@bytecodealliance/jco-std/wasi/0.2.x/node';
const WORLD = {
  imports: [
    { namespace: 'wasi', package: 'cli', interface: 'environment', version: { major: 0n, minor: 2n, patch: 10n } },
  ],
};

/** The Node.js modules that jco implements without a Node.js host. */
const FROM_JCO =
  `assert assert/strict async_hooks buffer crypto diagnostics_channel events fs fs/promises path path/posix
  path/win32 querystring stream stream/consumers stream/promises string_decoder timers timers/promises util util/types`.split(
    /\s+/,
  );
export const NODE_MODULES = [...FROM_JCO, 'process', 'stream/web', 'url'];
const WEB_STREAMS = `ByteLengthQueuingStrategy, CompressionStream, CountQueuingStrategy, DecompressionStream,
  ReadableStream, TextDecoderStream, TextEncoderStream, TransformStream, WritableStream`;

const GLOBALS = {
  AbortController: ['jco:node-abort-globals', 'AbortController'],
  AbortSignal: ['jco:node-abort-globals', 'AbortSignal'],
  Buffer: ['node:buffer', 'Buffer'],
  TextDecoderStream: [local('web.js'), 'TextDecoderStream'],
  TextEncoderStream: [local('web.js'), 'TextEncoderStream'],
  'URL.canParse': [local('web.js'), 'canParseUrl'],
  'URL.parse': [local('web.js'), 'parseUrl'],
  URLPattern: [`${VIRTUAL}url-pattern`, 'URLPattern'],
  clearImmediate: ['node:timers', 'clearImmediate'],
  global: ['jco:global-this', 'default'],
  process: ['node:process', 'default'],
  setImmediate: ['node:timers', 'setImmediate'],
};
/** Timers that carry the context of `AsyncLocalStorage`. */
const CONTEXT_GLOBALS = {
  setInterval: ['jco:timer-globals', 'setInterval'],
  setTimeout: ['jco:timer-globals', 'setTimeout'],
};

/** Modules that connect jco's libraries. Their imports are resolved from jco's directory. */
const GLUE = {
  'url-pattern': `export { URLPattern } from 'urlpattern-polyfill/urlpattern';`,
  'web-streams': `import * as added from ${JSON.stringify(local('web.js'))};
    export const { ${WEB_STREAMS} } = { __proto__: globalThis, ...added };
    export default { ${WEB_STREAMS} };`,
  // A host does not have to report a working directory.
  path: `import { createPath as create } from '${STD}/24.x.x/path';
    export const createPath = (host) => create({ ...host, initialCwd: () => '/' });`,
  'process.cjs': `module.exports = require(${JSON.stringify(local('process.js'))}).default;`,
  // jco implements the host of `node:fs` on WASI, but passes it only to `createVfs`, which is replaced to obtain it.
  vfs: 'export const createVfs = (createHost) => createHost("/");',
  'fs.cjs': `module.exports = require(${JSON.stringify(local('fs.js'))}).host;`,
  // A store that was set with `enterWith` would remain visible to later requests.
  'async-hooks': `import hooks from '${STD}/24.x.x/async-hooks';
    export * from '${STD}/24.x.x/async-hooks';
    export default hooks;
    hooks.AsyncLocalStorage.prototype.enterWith = () => {
      throw new Error('AsyncLocalStorage.enterWith is not supported; use run');
    };`,
};

/** Bundles with Rolldown's input and output options. `jcoDirectory` is the directory of the jco package. */
export async function bundle(jcoDirectory, input, output) {
  const jco = join(realpathSync(jcoDirectory), 'package.json');
  const load = (id) => import(pathToFileURL(createRequire(jco).resolve(id)));
  const [{ rolldown }, { nodeBuiltinPlugin }, compatibility] = await Promise.all(
    ['rolldown', './dist/node-builtins/index.js', './dist/engine-compat.js'].map(load),
  );
  const builtins = nodeBuiltinPlugin(WORLD, {
    asyncHooksModule: `${VIRTUAL}async-hooks`,
    nodejsCryptoVia: 'direct',
    pathFactory: `${VIRTUAL}path`,
  });
  const rejected = new Set();
  const generate = async (tracksContext) => {
    const build = await rolldown({
      ...input,
      platform: 'neutral',
      resolve: {
        aliasFields: [['browser']],
        conditionNames: ['workerd', 'worker', 'browser'],
        mainFields: ['browser', 'module', 'main'],
      },
      // The engine's `await` has no hook to carry a context, so it is compiled to calls of `then`, which is slower.
      transform: {
        ...input.transform,
        target: tracksContext ? 'es2016' : 'es2024',
        inject: { ...GLOBALS, ...(tracksContext && CONTEXT_GLOBALS) },
      },
      checks: { pluginTimings: false, toleratedTransform: false },
      plugins: [input.plugins, modulesPlugin(jco, builtins, rejected, compatibility)],
    });
    return build.generate(output).finally(() => build.close());
  };
  const result = await generate(false);
  if (rejected.size > 0) throw new Error([...rejected].sort().join('\n'));
  return result.output[0].moduleIds.includes(`${VIRTUAL}async-hooks`) ? generate(true) : result;
}

function modulesPlugin(jco, builtins, rejected, { preserveAsyncIteratorProbes, rewriteUnicodePropertyEscapes }) {
  const aliases = new Map([
    ['coracle:kv', local('kv.js')],
    ['coracle:sqlite', local('sqlite.js')],
    ['jco:node/crypto-kdf@0.1.0', local('kdf.js')],
    ['jco:node/fs@0.1.0', `${VIRTUAL}fs.cjs`],
  ]);
  return {
    name: 'coracle',
    // The edits stay within a line, so the source map remains valid.
    transform: {
      filter: { code: /\\[pP]\{|getPrototypeOf/ },
      handler(source, id) {
        const code = rewriteUnicodePropertyEscapes(source, id) ?? source;
        return { code: preserveAsyncIteratorProbes(code, id) ?? code, map: null };
      },
    },
    async resolveId(id, importer = '', options) {
      if (id.startsWith(VIRTUAL)) return id;
      if (aliases.has(id)) return aliases.get(id);
      if (id === './core.js' && importer.endsWith('/26.x.x/vfs/wasi-filesystem.js')) return `${VIRTUAL}vfs`;
      if (id === '@noble/hashes/scrypt' && importer.endsWith('/24.x.x/crypto/kdf.js')) return local('kdf.js');
      if (importer.startsWith(VIRTUAL) || id.startsWith(STD)) return this.resolve(id, jco);
      const fromJco = (specifier) => builtins.resolveId.call(this, specifier, importer, options);
      if (!isBuiltin(id) && !id.startsWith('node:')) return fromJco(id);

      const name = id.replace(/^node:/, '');
      if (name === 'process') return options.kind === 'require-call' ? `${VIRTUAL}process.cjs` : local('process.js');
      // `node:events` needs only `AsyncResource`, which is no reason to track contexts.
      if (name === 'async_hooks' && importer.includes('/unenv/')) return this.resolve(`${STD}/24.x.x/async-hooks`, jco);
      if (name === 'stream/web') return `${VIRTUAL}web-streams`;
      // jco's `url` replaces the engine's `URL` with one that is written in JavaScript.
      if (name === 'url') return this.resolve('unenv/node/url', jco);
      // A package's `browser` field can disable or replace a module, and a project can install a polyfill.
      const replacement = await this.resolve(name, importer, { kind: options.kind });
      if (FROM_JCO.includes(name)) {
        if (replacement && id === name && !replacement.id.includes(`/node_modules/${name}/`)) return replacement;
        return fromJco(importer.includes('/readable-stream/lib/') && id === 'events' ? id : `node:${name}`);
      }
      if (replacement && id === name) return replacement;
      if (isAlwaysLoaded(id, importer, options.kind)) {
        rejected.add(`${unsupported(name)}, but ${relative('.', importer)} imports it`);
      }
      return `${VIRTUAL}unsupported/${name}.cjs`;
    },
    load(id) {
      if (!id.startsWith(VIRTUAL)) return builtins.load(id);
      const name = id.slice(VIRTUAL.length);
      return (
        GLUE[name] ?? `throw new Error(${JSON.stringify(unsupported(name.replace(/^unsupported\/|\.cjs$/g, '')))});`
      );
    },
  };
}

/** Packages often load a module only for some features, or catch the error. That must not fail the build. */
function isAlwaysLoaded(id, importer, kind) {
  if (kind !== 'require-call') return kind === 'import-statement';
  return new RegExp(`^(var|let|const) [^=]+ = require\\(['"]${id}['"]`, 'm').test(readFileSync(importer, 'utf8'));
}

const unsupported = (name) => `the module node:${name} is not supported`;
