// Generates the WebAssembly module that connects JavaScript with the host and with the linked libraries.
// It only converts arguments. runtime/signatures.js lists the functions, and explains the letters of a signature.
import { readFileSync } from 'node:fs';
import { coreSignature } from '../runtime/host/layout.js';
import { CALLBACKS, LIBRARY_FUNCTIONS } from '../runtime/signatures.js';

const CORE_TYPES = { c: 'i32', d: 'f64', f: 'f32', I: 'i64', i: 'i32', o: 'i64', p: 'i32', r: 'i32', v: 'i64' };

/** Expressions that convert a JavaScript value to the type of a letter. */
const TO_CORE = {
  d: (value) => `(call $to_f64 ${value})`,
  f: (value) => `(f32.demote_f64 (call $to_f64 ${value}))`,
  I: (value) => `(call $to_i64 ${value})`,
  i: (value) => `(call $to_i32 ${value})`,
  o: (value) => `(call $JS_DupValue (global.get $context) ${value})`,
  p: (value) => `(i32.wrap_i64 ${value})`,
  v: (value) => value,
};
const FROM_CORE = {
  '': (statement) => `${statement} (global.get $undefined)`,
  d: (value) => `(call $JS_NewNumber (global.get $context) ${value})`,
  f: (value) => FROM_CORE.d(`(f64.promote_f32 ${value})`),
  I: (value) => `(call $JS_NewBigInt64 (global.get $context) ${value})`,
  i: (value) => `(i64.extend_i32_u ${value})`,
  v: (value) => value,
};
const IMPLICIT_ARGUMENTS = { c: '(global.get $context)', r: '(call $JS_GetRuntime (global.get $context))' };

/** Lists the functions that JavaScript can call. Those of the module `glue` are defined in glue.wat. */
export function nativeFunctions({ interfaces, types }) {
  const functions = [];
  const add = (module, field, name, signature) => {
    const [parameters, result] = signature.split('>');
    functions.push({ module, field, name, parameters: [...parameters], result });
  };
  for (const [module, signatures] of Object.entries(LIBRARY_FUNCTIONS)) {
    for (const [name, signature] of Object.entries(signatures)) add(module, name, name, signature);
  }
  for (const [key, { module, resources, functions: imported }] of Object.entries(interfaces)) {
    for (const name of resources) add(module, `[resource-drop]${name}`, `${key}#[resource-drop]${name}`, 'i>');
    for (const item of imported) add(module, item.field, `${key}#${item.field}`, coreSignature(item, types));
  }
  return functions;
}

/** The number of table elements that the module needs. It starts with `functions`, followed by the callbacks. */
export const tableLength = (functions) => functions.length + Object.keys(CALLBACKS).length;

/** Returns the module in the text format. `extra` are further definitions. */
export function generateGlue(functions, tableBase, extra) {
  const callbacks = Object.entries(CALLBACKS);
  const elements = [...functions.map((_, index) => `$wrapper${index}`), ...callbacks.map(([name]) => `$${name}`)];
  return `(module
    ${functions.map(importFunction).join('\n')}
    ${readFileSync(new URL('glue.wat', import.meta.url), 'utf8')}
    ${functions.map(wrapFunction).join('\n')}
    ${callbacks.map(defineCallback).join('\n')}
    (global $first_callback i32 (i32.const ${tableBase + functions.length}))
    (global (export "first_function") i32 (i32.const ${tableBase}))
    (elem (i32.const ${tableBase}) func ${elements.join(' ')})
    ${extra.join('\n')})`;
}

function coreType(parameters, result) {
  return `(param ${parameters.map((letter) => CORE_TYPES[letter]).join(' ')}) (result ${CORE_TYPES[result] ?? ''})`;
}

function importFunction({ module, field, parameters, result }, index) {
  if (module === 'glue') return '';
  return `(import "${module}" "${field}" (func $import${index} ${coreType(parameters, result)}))`;
}

/** Defines a `JSCFunction`. */
function wrapFunction({ module, field, parameters, result }, index) {
  let position = 0;
  const values = parameters.map(
    (letter) => IMPLICIT_ARGUMENTS[letter] ?? TO_CORE[letter](`(i64.load offset=${8 * position++} (local.get $argv))`),
  );
  const call = `(call $${module === 'glue' ? field : `import${index}`} ${values.join(' ')})`;
  return `(func $wrapper${index} (param i32 i64 i32) (param $argv i32) (result i64) ${FROM_CORE[result](call)})`;
}

function defineCallback([name, signature], index) {
  const [letters, result] = signature.split('>');
  const parameters = [...letters];
  const stores = parameters.map((letter, position) => {
    const value = `(local.get ${position})`;
    return `(i64.store offset=${8 * position} (local.get $argv) ${letter === 'v' ? value : FROM_CORE[letter](value)})`;
  });
  const call = `(call $invoke (i32.const ${index}) (i32.const ${parameters.length}) (local.get $argv))`;
  return `(func $${name} (export "${name}") ${coreType(parameters, result)} (local $argv i32)
    (local.set $argv (call $reserve_arguments))
    ${stores.join(' ')}
    ${{ '': `(drop ${call})`, i: call, v: `(drop ${call}) (global.get $undefined)` }[result]})`;
}
