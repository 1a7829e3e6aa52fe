// Creates each binding from the facts that build/library.mjs has read. It has the constants, symbols and shared arrays
// of the real one, but all of its functions throw. The other files of this directory replace those that work.
import facts from 'build:facts';
import { native, withCString } from '../engine.js';
import { rejects } from '../errors.js';

/** What an application knows a binding as. Others have the name of their module. */
const FEATURES = {
  cares_wrap: 'node:dns',
  contextify: 'node:vm',
  fs_event_wrap: 'fs.watch',
  heap_utils: 'node:v8',
  locks: 'navigator.locks',
  messaging: 'node:worker_threads',
  performance: 'node:perf_hooks',
  pipe_wrap: 'a Unix domain socket or pipe',
  process_methods: 'node:process',
  process_wrap: 'node:child_process',
  serdes: 'node:v8',
  spawn_sync: 'node:child_process',
  tty_wrap: 'node:tty',
  udp_wrap: 'node:dgram',
  worker: 'node:worker_threads',
};

export const symbols = defaultBinding('symbols');
export const privateSymbols = {};
for (const name of Object.keys(facts.bindings.util.privateSymbols.members)) {
  privateSymbols[name] = withCString(name, (address) => native.JS_NewPrivateSymbol(address));
}

export function defaultBinding(name) {
  return createMembers(facts.bindings[name] ?? {}, FEATURES[name] ?? `node:${name}`);
}

function createMembers(members, feature) {
  return Object.fromEntries(Object.entries(members).map(([name, fact]) => [name, create(name, fact, feature)]));
}

function create(name, fact, feature) {
  if (typeof fact !== 'object' || fact === null) return fact;
  if (fact.symbol) return Symbol(fact.symbol);
  if (fact.view) return new globalThis[fact.view](fact.length);
  if (fact.array) return fact.array;
  if (fact.members) return { __proto__: null, ...createMembers(fact.members, feature) };
  return Object.assign(rejects(`${feature} (${name})`), fact.constants);
}
