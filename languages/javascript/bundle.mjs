// Bundles the application in the working directory into a script that runtime/application.js evaluates.
// Usage: node bundle.mjs JCO_DIRECTORY INTERPRETER_DIRECTORY MAIN_MODULE OUTPUT_ROOT
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { SourceMap } from 'node:module';
import { join, relative } from 'node:path';
import { bundle } from './modules/bundler.mjs';

const DIRECTORY = '/usr/lib/javascript';
const ENTRY = '\0entry';
const HOST = '\0host:';

const [jco, interpreter, main, root] = process.argv.slice(2);
const imports = ['coracle:runtime', ...JSON.parse(readFileSync(join(interpreter, 'imports.json')))];

// A script cannot import or export, so it exchanges modules through its parameter.
const plugin = {
  name: 'coracle-host',
  resolveId: (id) => (id === ENTRY ? id : imports.includes(id) ? `${HOST}${id}.cjs` : null),
  load(id) {
    if (id === ENTRY) return `import * as main from ${JSON.stringify(main)}; __coracle.main = main;`;
    if (!id.startsWith(HOST)) return null;
    return `module.exports = __coracle.modules[${JSON.stringify(id.slice(HOST.length, -'.cjs'.length))}];`;
  },
};
const input = {
  input: ENTRY,
  plugins: [plugin],
  transform: { define: { 'import.meta': '__meta' } },
  onLog(level, log, print) {
    // jco's plugins return no source map for the few modules that they change.
    if (log.code !== 'SOURCEMAP_BROKEN') print(log.code === 'UNRESOLVED_IMPORT' ? 'error' : level, log);
  },
};
const options = {
  codeSplitting: false,
  comments: { annotation: false, jsdoc: false },
  dir: '.',
  sourcemap: 'hidden',
  sourcemapExcludeSources: true,
};
const { output } = await bundle(jco, input, options).catch((error) => fail(error.message));
const [{ code, map, imports: unresolved }] = output;
if (unresolved.length > 0) fail(`failed to resolve ${unresolved.join(', ')}`);

// The prefix has no line break, so that line numbers match the source map.
const meta = JSON.stringify({ url: `file:///${relative('.', main)}` });
const script = `(async function (__coracle) { 'use strict'; const __meta = ${meta}; ${code.replace(/export \{\s*\};\s*$/, '')}\n})`;
mkdirSync(join(root, DIRECTORY), { recursive: true });
writeFileSync(join(root, DIRECTORY, 'app.js'), `${script}\n//# sourceURL=${DIRECTORY}/app.js\n`);
writeFileSync(join(root, DIRECTORY, 'positions.json'), JSON.stringify(positions()));

/** Lists the source file and line of each line in the bundle. The engine would take seconds to decode a source map. */
function positions() {
  const decoded = new SourceMap(JSON.parse(map.toString()));
  const { sources } = map;
  const indexes = new Map(sources.map((file, index) => [file, index]));
  const lines = code.split('\n').flatMap((text, line) => {
    const entry = decoded.findEntry(line, text.length);
    return entry.generatedLine === line ? [indexes.get(entry.originalSource), entry.originalLine + 1] : [-1, 0];
  });
  return { files: sources.map((file) => file.replace(/^.*\/(?=node_modules\/)/, '')), lines };
}

function fail(message) {
  console.error(message);
  process.exit(1);
}
