// The CommonJS and ECMAScript module loaders.
import assert from 'node:assert/strict';
import fs from 'node:fs';
import { createRequire } from 'node:module';
import vm from 'node:vm';

const root = fs.mkdtempSync('/tmp/modules-');
const files = {
  'package.json': '{}',
  'node_modules/.store/dual/package.json': '{"exports": {"import": "./a.mjs", "require": "./b.js"}}',
  'node_modules/.store/dual/a.mjs': 'export default import.meta.filename;',
  'node_modules/.store/dual/b.js': '#!/usr/bin/env node\nexports.name = __filename;',
  'cycle-a.mjs': 'import { b } from "./cycle-b.mjs"; export const a = () => "a"; export default b();',
  'cycle-b.mjs': 'import { a } from "./cycle-a.mjs"; export const b = () => `${a()}b`;',
  'main.mjs': `import dual from 'dual'; import { name } from './node_modules/dual/b.js';
    import data from './data.json' with { type: 'json' }; export default [dual, name, await data];`,
  'data.json': '[1]',
  'detected.js': 'export default 1; export const two = 2;',
  'dynamic.js': 'module.exports = (name) => import(name);',
  'invalid.mjs': 'import "./data.js"; export const = 1;',
  'missing.mjs': 'import "./absent.mjs";',
  'throws.mjs': 'throw new Error("thrown");',
  'imports-throws.mjs': 'import "./throws.mjs";',
  'waits.mjs': 'await new Promise((resolve) => setTimeout(resolve)); export default "waited";',
  'imports-waits.mjs': 'export { default } from "./waits.mjs";',
  'rejects.mjs': 'await 0; throw new Error("rejected");',
  'meta.mjs': 'export default [import.meta.main, import.meta.dirname, import.meta.resolve("dual")];',
};
fs.mkdirSync(`${root}/node_modules/.store/dual`, { recursive: true });
fs.symlinkSync('.store/dual', `${root}/node_modules/dual`);
for (const [name, source] of Object.entries(files)) fs.writeFileSync(`${root}/${name}`, source);

const require = createRequire(`${root}/`);
const load = require(['.', 'dynamic'].join('/'));
const store = `${root}/node_modules/.store/dual`;
assert.equal(require('dual').name, `${store}/b.js`);
assert.deepEqual((await load('./main.mjs')).default, [`${store}/a.mjs`, `${store}/b.js`, [1]]);
assert.equal((await load('./cycle-a.mjs')).default, 'ab');
assert.deepEqual({ ...require('./detected.js') }, { __esModule: true, default: 1, two: 2 });

await assert.rejects(load('./invalid.mjs'), SyntaxError);
await assert.rejects(load('./missing.mjs'), { code: 'ERR_MODULE_NOT_FOUND' });
await assert.rejects(load('./missing.mjs'), { code: 'ERR_MODULE_NOT_FOUND' });
await assert.rejects(load('./imports-throws.mjs'), /thrown/);
assert.throws(() => require('./throws.mjs'), /thrown/);
assert.throws(() => require('./waits.mjs'), { code: 'ERR_REQUIRE_ASYNC_MODULE' });
assert.throws(() => require('./imports-waits.mjs'), { code: 'ERR_REQUIRE_ASYNC_MODULE' });
assert.equal((await load('./imports-waits.mjs')).default, 'waited');
await assert.rejects(load('./rejects.mjs'), /rejected/);
assert.deepEqual(require('./meta.mjs').default, [false, root, `file://${store}/a.mjs`]);
assert.equal(import.meta.main, true);
assert.equal((await import('wasi:random/random')).getRandomBytes(3).length, 3);

const sandbox = vm.createContext({ a: 1 });
assert.equal(vm.runInContext('a++; var b = a; c = 3; typeof process', sandbox), 'undefined');
sandbox.b++;
assert.notEqual(vm.runInContext('b++; Array', sandbox), Array);
assert.deepEqual(sandbox, { a: 2, b: 4, c: 3 });
