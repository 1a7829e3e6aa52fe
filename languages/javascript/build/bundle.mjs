// Bundles the fetch handler of the project in the working directory with the adapter in ../workers.
// Usage: node bundle.mjs REQUEST_FILE. See handler.rs in the coracle-build crate.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { SourceMap, isBuiltin } from 'node:module';
import { dirname, relative, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { buildOrExit, isInterface } from './rolldown.mjs';

const ENTRY = '\0entry';
const CONFIG = 'coracle:workers-config';

const { main, config, alias, define, tsconfig, output } = JSON.parse(readFileSync(process.argv[2], 'utf8'));
const local = (path) => fileURLToPath(new URL(path, import.meta.url));
const adapter = (file) => local(`../workers/${file}`);
const quote = JSON.stringify;

const modules = {
  [ENTRY]: `import ${quote(local('source-positions.js'))};
    import ${quote(adapter('setup.js'))};
    ${main ? `import * as worker from ${quote(main)};` : 'const worker = {};'}
    import config from ${quote(CONFIG)};
    import { run } from ${quote(adapter('main.js'))};
    await run(worker, config);`,
  [`\0${CONFIG}`]: `export default ${quote(config)};`,
};

const plugin = {
  name: 'coracle',
  resolveId(id, importer, options) {
    if (id === ENTRY) return id;
    if (id === CONFIG) return `\0${id}`;
    if (id === 'cloudflare:workers') return adapter('cloudflare-workers.js');
    if (Object.hasOwn(alias, id)) {
      return this.resolve(alias[id], resolve('package.json'), options);
    }
    if (id.startsWith('node:') || isBuiltin(id) || isInterface(id)) {
      return { id, external: true, moduleSideEffects: false };
    }
    if (id.startsWith('cloudflare:')) this.error(`the module ${id} is not supported, but ${importer} imports it`);
    if (/\.wasm(\?module)?$/.test(id)) this.error(`WebAssembly is not supported, but ${importer} imports ${id}`);
    return null;
  },
  load: (id) => (id.startsWith('\0') ? modules[id] : null),
};

const result = await buildOrExit({
  input: ENTRY,
  plugins: [plugin],
  tsconfig: tsconfig ?? true,
  resolve: {
    aliasFields: [['browser']],
    conditionNames: ['workerd', 'worker', 'browser'],
    mainFields: ['browser', 'module', 'main'],
  },
  // These are Wrangler's default rules.
  moduleTypes: { '.bin': 'binary', '.html': 'text', '.sql': 'text', '.txt': 'text' },
  transform: { define, target: 'es2024' },
  output: {
    file: output,
    codeSplitting: false,
    comments: { annotation: false, jsdoc: false },
    sourcemap: 'hidden',
    sourcemapExcludeSources: true,
  },
  // Its comments have paths on this machine.
  experimental: { attachDebugInfo: 'none' },
  write: false,
});

const [chunk] = result.output;
mkdirSync(dirname(output), { recursive: true });
writeFileSync(output, chunk.code);
writeFileSync(`${output}.positions`, JSON.stringify(positions(chunk)));

/** Lists the index of the source file, and the line in it, for each line of the bundle. */
function positions({ code, map }) {
  const decoded = new SourceMap(JSON.parse(map.toString()));
  const indexes = new Map(map.sources.map((file, index) => [file, index]));
  const lines = code.split('\n').flatMap((text, line) => {
    const entry = decoded.findEntry(line, text.length);
    return entry.generatedLine === line ? [indexes.get(entry.originalSource), entry.originalLine + 1] : [-1, 0];
  });
  return { files: map.sources.map((file) => shorten(resolve(dirname(output), file))), lines };
}

/** The image must not depend on where the project and the adapter are. */
function shorten(path) {
  const inPackage = /^.*\/(node_modules\/.*)/.exec(path)?.[1];
  return inPackage ?? (path.startsWith(local('..')) ? `coracle/${relative(local('..'), path)}` : relative('.', path));
}
