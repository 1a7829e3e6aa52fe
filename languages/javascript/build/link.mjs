// Links the engine, two of its extensions, llhttp and the glue into one module, which has one memory.
//
// The code of these modules is not changed. The engine's stack grows down from 1 MiB and is limited to less than that,
// so the memory below it holds the data of the other modules.
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parse, print } from '@bytecodealliance/jco-transpile/wasm-tools';
import { CALLBACKS } from '../runtime/signatures.js';
import { WASI_VERSION } from './downloads.mjs';
import { generateGlue, tableLength } from './glue.mjs';
import { readLlhttp } from './library.mjs';
import { withPassiveData } from './sections.mjs';

/** The extensions are shared libraries. llhttp is not relocatable, and occupies the first two pages. */
const EXTENSION_ADDRESSES = { url: 0x2_0000, encoding: 0x3_8000 };
const UNUSED_ADDRESS = 24;
const FEATURES = `bulk-memory bulk-memory-opt call-indirect-overlong extended-const multivalue mutable-globals
  nontrapping-float-to-int reference-types sign-ext`.split(/\s+/);

const resolve = (specifier) => fileURLToPath(import.meta.resolve(specifier));

export class Linker {
  /** Definitions that the glue exports to the libraries. */
  #definitions = [];
  #inputs = [];

  /** Resolves the imports of the libraries, and writes the results to the directory `work`. */
  static async prepare(work, functions) {
    const linker = Object.assign(new Linker(), { work, functions });
    const engine = await print(readFileSync(resolve('quickjs-wasi/quickjs.wasm')));
    let tableEnd = Number(/^ {2}\(table \S+ (\d+)/m.exec(engine)[1]);

    for (const [name, address] of Object.entries(EXTENSION_ADDRESSES)) {
      const text = await print(readFileSync(resolve(`quickjs-wasi/${name}.so`)));
      // The only other import of a global is `errno`, in code that is never called.
      const globals = { __memory_base: address, __table_base: tableEnd, errno: UNUSED_ADDRESS };
      const placed = text
        .replace(/^( {2}\(data .*?)global\.get \d+/gm, `$1i32.const ${address}`)
        .replace(/^( {2}\(elem .*?)global\.get \d+/gm, `$1i32.const ${tableEnd}`);
      await linker.#add(name, placed, engine, globals);
      tableEnd += Number(/\(mem-info .*\(table (\d+)/.exec(text)[1]);
    }

    const llhttp = (await print(readLlhttp())).replace(/^ {2}\(memory .*$/m, '');
    await linker.#add('llhttp', llhttp.replace('  (import', '  (import "env" "memory" (memory 2))\n$&'), engine);

    linker.tableBase = tableEnd;
    const table = `  (table ${tableEnd + tableLength(functions)} funcref)`;
    await linker.#add('engine', engine.replace(/^ {2}\(table .*$/m, table), '');
    return linker;
  }

  /** Returns the linked module, which can run only once its memory is a snapshot. */
  async link(assets) {
    const extra = [...this.#definitions, `(export "wasi:cli/run@${WASI_VERSION}#run" (func $run))`];
    const glue = await parse(generateGlue(this.functions, this.tableBase, extra));
    writeFileSync(join(this.work, 'glue'), withPassiveData(glue, assets));

    const inputs = [...this.#inputs, 'glue'].flatMap((name) => [name, name]);
    const options = ['--rename-export-conflicts', ...FEATURES.map((name) => `--enable-${name}`), '-o', 'linked'];
    const program = fileURLToPath(new URL('bin/wasm-merge', import.meta.resolve('binaryen')));
    execFileSync(process.execPath, [program, ...inputs, ...options], {
      cwd: this.work,
      stdio: ['ignore', 'ignore', 'inherit'],
    });
    return readFileSync(join(this.work, 'linked'));
  }

  /** Points each import of a library at the module that defines it. */
  async #add(name, text, engine, globals = {}) {
    const resolved = text.replace(/^ {2}\(import "\S+" "(\S+)" (.*)\)$/gm, (_, field, type) => {
      if (field in CALLBACKS) return `(import "glue" "${field}" ${type})`;
      if (engine.includes(`(export "${field}"`)) return `(import "engine" "${field}" ${type})`;
      if (text.includes(`(export "${field}"`)) return `(import "${name}" "${field}" ${type})`;

      const exported = `(export "${name}.${field}")`;
      if (field in globals) {
        const valueType = type.includes('mut') ? '(mut i32)' : 'i32';
        this.#definitions.push(`(global ${exported} ${valueType} (i32.const ${globals[field]}))`);
      } else {
        // As in the engine's own loader, a function that nothing defines traps.
        const signature = new RegExp(`\\(type \\(;${/\(type (\d+)/.exec(type)[1]};\\) \\(func(.*)\\)\\)`).exec(text)[1];
        this.#definitions.push(`(func ${exported} ${signature} unreachable)`);
      }
      return `(import "glue" "${name}.${field}" ${type})`;
    });

    // snapshot.mjs calls the initializers, which must not run again.
    const renamed = resolved.replace(/\(export "(_initialize|__wasm_\w+)"/g, `(export "${name}.$1"`);
    writeFileSync(join(this.work, name), await parse(renamed.replace(/^ {2}\(@dylink\.0.*?^ {2}\)/ms, '')));
    this.#inputs.unshift(name);
  }
}
