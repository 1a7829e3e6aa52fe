// Reads the standard library, and facts about its native bindings, from the running Node.js.
import { createRequire } from 'node:module';

const require = createRequire(import.meta.url);
const { internalBinding } = require('internal/test/binding');

/** Modules that need V8, WebAssembly or a terminal. */
const OMITTED = /^internal\/(deps\/(amaro|v8)|debugger|main\/(?!run_main|eval_stdin|eval_string))/;
/** Bindings that a release build lacks, that the runtime never loads, or that it describes completely. */
const UNDESCRIBED = new Set(['builtins', 'config', 'dtls', 'ffi', 'internal_only_v8', 'quic']);
/** The entries of `process.versions` from which packages infer the available APIs. */
const VERSIONS = ['modules', 'node', 'openssl', 'undici', 'v8'];

/** Returns the source of each module by its ID, such as `fs` or `internal/url`. */
export function readSources() {
  const sources = Object.entries(internalBinding('builtins').natives);
  return new Map(sources.filter(([id, source]) => typeof source === 'string' && !OMITTED.test(id)));
}

/** Returns the HTTP parser that the library's `fetch` embeds. */
export function readLlhttp() {
  const [, encoded] = /wasmBase64 = "([^"]+)"/.exec(readSources().get('internal/deps/undici/undici'));
  return Buffer.from(encoded, 'base64');
}

/** Returns the constants and function names of each binding, and other tables that are defined in C++. */
export function readFacts() {
  const sources = [...readSources().values()].join();
  const names = new Set(Array.from(sources.matchAll(/internalBinding\('(\w+)'\)/g), ([, name]) => name));
  const described = [...names].filter((name) => !UNDESCRIBED.has(name));
  const { options, aliases } = internalBinding('options').getCLIOptionsInfo();
  return {
    bindings: Object.fromEntries(described.map((name) => [name, describeMembers(internalBinding(name))])),
    errors: [...internalBinding('uv').getErrorMap()],
    optionAliases: Object.fromEntries(aliases),
    optionTypes: Object.fromEntries(Array.from(options, ([name, option]) => [name, option.type])),
    optionValues: internalBinding('options').getCLIOptionsValues(),
    versions: Object.fromEntries(VERSIONS.map((name) => [name, process.versions[name]])),
  };
}

function describeMembers(object) {
  return Object.fromEntries(Object.getOwnPropertyNames(object).map((name) => [name, describe(object[name])]));
}

/** runtime/bindings/defaults.js reads this format. */
function describe(value) {
  if (typeof value === 'symbol') return { symbol: value.description };
  if (ArrayBuffer.isView(value)) return { view: value.constructor.name, length: value.length };
  if (Array.isArray(value)) return { array: value.filter((item) => typeof item === 'string') };
  if (typeof value === 'function') return { constants: { ...value } };
  if (typeof value === 'object' && value !== null) return { members: describeMembers(value) };
  return value;
}
