// Builds the interpreter component, which is StarlingMonkey with a snapshot of runtime/main.js and no application.
// Usage: node interpreter.mjs JCO_DIRECTORY OUTPUT_DIRECTORY [PROJECT_WIT_DIRECTORY]
import { readFileSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';

const [jco, output, projectWit] = process.argv.slice(2);
const local = (file) => fileURLToPath(new URL(file, import.meta.url));
const resolve = (id) => import.meta.resolve(id, pathToFileURL(join(jco, 'package.json')));
// jco has the definitions of WASI, in a later patch version than the engine's.
const wasi = join(jco, 'lib/wit/builtin/0.2.12');

// The tools below are components, which see only the directories that they are given.
(await import(resolve('@bytecodealliance/preview2-shim/filesystem')))._addPreopen('/', '/');
const componentizer = resolve('@bytecodealliance/componentize-js');
const { componentize } = await import(componentizer);
const { splicer } = await import(new URL('../lib/spidermonkey-embedding-splicer.js', componentizer));
const { spliceBindings } = splicer;
splicer.spliceBindings = (...options) => {
  const spliced = spliceBindings(...options);
  return { ...spliced, jsBindings: `(${prelude})(${JSON.stringify(spliced.imports)});${spliced.jsBindings}` };
};

const { build } = await import(resolve('rolldown'));
const transform = { define: { 'import.meta.httpErrorCodes': JSON.stringify(httpErrorCodes()) } };
const bundle = await build({
  cwd: local('.'),
  input: 'runtime/main.js',
  external: /^[\w-]+:/,
  transform,
  write: false,
});
const { component, imports } = await componentize(bundle.output[0].code, {
  sourceName: 'coracle.js',
  ...(await world()),
});
writeFileSync(join(output, 'interpreter.wasm'), component);
writeFileSync(join(output, 'imports.json'), JSON.stringify([...new Set(imports.map(([name]) => name))]));

async function world() {
  for (const name of readdirSync(wasi)) {
    const text = readFileSync(join(wasi, name, 'package.wit'), 'utf8');
    writeFileSync(local(`wit/deps/${name}.wit`), text.replaceAll('@0.2.12', '@0.2.10'));
  }
  if (!projectWit) return { witPath: local('wit') };
  const { createWorld } = await import(resolve('@bytecodealliance/jco-transpile'));
  const { wit, worldName } = await createWorld([{ path: local('wit') }, { path: projectWit }], 'starlingmonkey');
  return { witWorld: wit.replace(/export \S*script-loader\S*;/g, ''), worldName };
}

function httpErrorCodes() {
  const wit = readFileSync(join(wasi, 'wasi-http/package.wit'), 'utf8').replace(/\/\/.*/g, '');
  return /variant error-code \{(.*?)\}/s
    .exec(wit)[1]
    .replace(/\(.*\)/g, '')
    .match(/[\w-]+/g);
}

/** Runs in the engine, before the generated bindings and in their global scope. runtime/abi.js uses what it collects. */
function prelude(imports) {
  const [memory, realloc, free] = $bindings;
  const [core, modules, allocations] = [{}, {}, []];
  // The engine would keep the arguments of every call until the request ends.
  $bindings[1] = (...request) => allocations[allocations.push(realloc(...request)) - 1];
  imports.forEach(([module, name], index) => {
    const call = $bindings[3 + index];
    (core[module] ??= {})[name] = call;
    $bindings[3 + index] = (...parameters) => {
      // The engine aborts on a negative 64-bit integer.
      const result = call(
        ...parameters.map((value) => (typeof value === 'bigint' ? BigInt.asUintN(64, value) : value)),
      );
      while (allocations.length > 0) free(allocations.pop());
      return result;
    };
  });
  const define = defineBuiltinModule;
  globalThis.defineBuiltinModule = (name, module) => define(name, (modules[name] = module));
  // The bindings then return values for which `instanceof` works in the application.
  for (const name of ['Error', 'TypeError', 'Uint8Array']) globalThis[name] = contentGlobal[name];
  define('coracle:engine', { core, free, memory, modules, realloc, scope: globalThis });
}
