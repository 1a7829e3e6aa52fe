// Runs before the application: opens its bindings and defines the globals that fetch handlers expect.
import config from 'coracle:workers-config';
import { Database } from 'node:sqlite';
import { Cas, swap } from 'wasi:keyvalue/atomics@0.2.0-draft2';
import { open } from 'wasi:keyvalue/store@0.2.0-draft2';
import { Assets } from './assets.js';
import { env } from './cloudflare-workers.js';
import { D1Database } from './d1.js';
import { migrate } from './d1-migrations.js';
import { installGlobals } from './globals.js';
import { reportRejection } from './handlers.js';
import { KvNamespace } from './kv.js';
import { Store } from './store.js';

export const openStore = (name) => new Store({ open, Cas, swap }, name);
export const assets = config.assets ? new Assets(config.assets) : undefined;

installGlobals();
process.on('unhandledRejection', reportRejection);

Object.assign(env, config.vars, process.env);
for (const [name, value] of Object.entries(config.vars ?? {})) {
  process.env[name] ??= typeof value === 'string' ? value : JSON.stringify(value);
}

for (const { binding, store } of config.kv ?? []) env[binding] = new KvNamespace(openStore(store));

for (const { binding, database, migrationsDirectory, migrationsTable } of config.d1 ?? []) {
  const connection = new Database(database);
  if (migrationsDirectory) migrate(connection, migrationsDirectory, migrationsTable ?? 'd1_migrations');
  env[binding] = new D1Database(connection);
}

if (config.assets?.binding) {
  env[config.assets.binding] = {
    fetch: async (input, init) => assets.fetch(input instanceof Request && !init ? input : new Request(input, init)),
  };
}

// A service worker reads its variables and bindings from globals.
const bindings = [...(config.kv ?? []), ...(config.d1 ?? []), config.assets].map((entry) => entry?.binding);
for (const name of [...Object.keys(config.vars ?? {}), ...bindings]) {
  if (name && !(name in globalThis)) globalThis[name] = env[name];
}
