// Bundles the runtime, and packs the code and data that it loads on demand. runtime/assets.js reads them.
import { readFileSync } from 'node:fs';
import { createRequire, isBuiltin } from 'node:module';
import { fileURLToPath } from 'node:url';
import { CompileFlags, QuickJS } from 'quickjs-wasi';
import { build } from 'rolldown';
import intlAssets from './intl.mjs';
import { readSources } from './library.mjs';

const cwd = fileURLToPath(new URL('..', import.meta.url));
const MODULE_PARAMETERS = 'exports, require, module, process, internalBinding, primordials';
/** The parameters of library modules that run before the module loader exists, by the prefix of their ID. */
const BOOTSTRAP_PARAMETERS = [
  ['internal/bootstrap/realm', 'process, getLinkedBinding, getInternalBinding, primordials'],
  ['internal/bootstrap/', 'process, require, internalBinding, primordials'],
  ['internal/main/', 'process, require, internalBinding, primordials'],
  ['internal/per_context/', 'exports, primordials, privateSymbols, perIsolateSymbols'],
];
/** The npm packages that bindings load, as the library module `internal/deps/NAME`. */
const PACKAGES = ['cjs-module-lexer', 'dns-packet', 'urlpattern-polyfill/urlpattern'];

/** Returns the concatenated `bytes` of all assets, and an `index` from their names to offset and length. */
export async function packAssets() {
  const modules = readSources();
  for (const name of PACKAGES) modules.set(`internal/deps/${name}`, await bundlePackage(name));
  const assets = await intlAssets();
  for (const [id, source] of modules) assets.set(`node:${id}.js`, wrapModule(id, source));

  const compiler = await QuickJS.create({
    wasm: readFileSync(new URL(import.meta.resolve('quickjs-wasi/quickjs.wasm'))),
  });
  const index = {};
  const parts = [];
  let offset = 0;
  for (const [name, content] of assets) {
    const isScript = name.endsWith('.js');
    const bytes = isScript
      ? compiler.compile(content, name.slice(0, -3), 0, CompileFlags.STRIP_SOURCE)
      : Buffer.from(content);
    index[name] = [offset, bytes.length];
    parts.push(bytes);
    offset += bytes.length;
  }
  return { bytes: Buffer.concat(parts), index };
}

/** Returns runtime/main.js as one script. It imports each of `tables` as `build:NAME`. */
export async function bundleRuntime(tables) {
  const plugin = {
    name: 'tables',
    resolveId: (id) => (id.startsWith('build:') ? id : null),
    load(id) {
      if (!id.startsWith('build:')) return null;
      return `export default JSON.parse(${JSON.stringify(JSON.stringify(tables[id.slice('build:'.length)]))});`;
    },
  };
  const output = { format: 'iife', strict: true, comments: false };
  const result = await build({ cwd, input: 'runtime/main.js', plugins: [plugin], output, write: false });
  return result.output[0].code;
}

async function bundlePackage(name) {
  const input = { cwd, input: createRequire(import.meta.url).resolve(name), external: isBuiltin, platform: 'node' };
  const result = await build({ ...input, output: { format: 'cjs' }, write: false });
  return result.output[0].code;
}

/** The prefix has no line break, so that line numbers match those of Node.js. */
function wrapModule(id, source) {
  const parameters = BOOTSTRAP_PARAMETERS.find(([prefix]) => id.startsWith(prefix))?.[1] ?? MODULE_PARAMETERS;
  // The global would make applications assume that they can compile WebAssembly. See runtime/bindings/llhttp.js.
  const prelude = id.endsWith('/undici') ? `'use strict'; const { WebAssembly } = internalBinding('llhttp');` : '';
  return `(function (${parameters}) {${prelude}${source}\n})`;
}
