import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parse } from '@bytecodealliance/jco-transpile/wasm-tools';
import { withInitialMemory, withPassiveData } from '../build/sections.mjs';

const PAGE_BYTES = 65536;
const COPY = `(func (export "copy") (memory.init $passive (i32.const 0) (i32.const 0) (i32.const 3)))`;

const instantiate = (binary) => new WebAssembly.Instance(new WebAssembly.Module(binary)).exports;

test('a passive segment gets its content', async () => {
  const module = await parse(`(module (memory (export "memory") 1) (data $passive "") ${COPY})`);
  const { copy, memory } = instantiate(withPassiveData(module, Buffer.alloc(300, 'abc')));
  copy();
  assert.equal(Buffer.from(memory.buffer, 0, 3).toString(), 'abc');
});

test('a snapshot replaces everything that initializes the memory', async () => {
  // The address 11 is encoded like the end of an expression.
  const module = await parse(`(module (memory (export "memory") 1)
    (data (i32.const 11) "old") (data (offset (i32.add (i32.const 1) (i32.const 200))) "old") (data $passive "abc")
    (func $clear (i32.store (i32.const 20) (i32.const 0))) (start $clear) ${COPY})`);
  const snapshot = Buffer.alloc(2 * PAGE_BYTES, 'snapshot');
  const { copy, memory } = instantiate(withInitialMemory(module, snapshot));
  assert.ok(snapshot.equals(Buffer.from(memory.buffer)));
  copy();
  assert.equal(Buffer.from(memory.buffer, 0, 3).toString(), 'abc');
});
