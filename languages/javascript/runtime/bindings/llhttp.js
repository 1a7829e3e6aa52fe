// llhttp, the HTTP parser of Node.js. The library embeds it as WebAssembly for `fetch`, and the build links that module
// into the interpreter. `node:http` uses the same one.
import { MEMORY_OFFSET, allocate, memory, native, setCallback } from '../engine.js';
import { CALLBACKS } from '../signatures.js';

const EVENTS = Object.keys(CALLBACKS).filter((name) => name.startsWith('wasm_on_'));
const FAILED = -1;

/** The event handlers of the running parser, and what one of them has thrown. */
let handlers;
let thrown;
/** The engine's error for a full heap skips `catch` and `finally`, which leaves this count too high. */
let runningHandlers = 0;

for (const name of EVENTS) {
  setCallback(name, (parser, first, second, third) => {
    runningHandlers++;
    try {
      return handlers[name](parser, first, second, third) | 0;
    } catch (error) {
      thrown = { error };
      return FAILED;
    } finally {
      runningHandlers--;
    }
  });
}

/** Calls `llhttp_execute` or `llhttp_finish`. A handler can run another parser. */
export function runParser(ownHandlers, operation, parser, address, length) {
  const outer = handlers;
  const outerCount = runningHandlers;
  handlers = ownHandlers;
  const status = operation(parser, address, length);
  handlers = outer;
  if (runningHandlers > outerCount) throw native.JS_GetException();
  if (!thrown) return status;
  const { error } = thrown;
  thrown = undefined;
  throw error;
}

/** The part of the WebAssembly API through which `fetch` instantiates the parser. Its pointers index `memory`. */
export function undiciLlhttp() {
  function Instance(_module, { env }) {
    const shifted = { ...env };
    for (const name of ['wasm_on_body', 'wasm_on_header_field', 'wasm_on_header_value', 'wasm_on_status']) {
      shifted[name] = (parser, address, length) => env[name](parser, address + MEMORY_OFFSET, length);
    }
    this.exports = {
      __proto__: native,
      memory: { buffer: memory },
      malloc: (length) => allocate(length) + MEMORY_OFFSET,
      free: (pointer) => native.free(pointer - MEMORY_OFFSET),
      llhttp_execute: (parser, pointer, length) =>
        runParser(shifted, native.llhttp_execute, parser, pointer - MEMORY_OFFSET, length),
      llhttp_finish: (parser) => runParser(shifted, native.llhttp_finish, parser),
      llhttp_get_error_pos: (parser) => native.llhttp_get_error_pos(parser) + MEMORY_OFFSET,
      llhttp_get_error_reason: (parser) => native.llhttp_get_error_reason(parser) + MEMORY_OFFSET,
    };
  }
  return { WebAssembly: { Module: Object, Instance } };
}
