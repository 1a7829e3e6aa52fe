// Builds the interpreter: a command component that behaves like the `node` program, and contains no application.
// Usage: node interpreter.mjs OUTPUT_DIRECTORY [PROJECT_WIT_DIRECTORY]
import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { NODE_VERSION, nodeProgram } from './downloads.mjs';

const [output, projectWit] = process.argv.slice(2);
const OPTIONS = ['--expose-internals', '--no-warnings'];

// The interpreter's standard library comes from the running Node.js, so its version must match the bindings.
if (process.versions.node !== NODE_VERSION || `${process.execArgv}` !== `${OPTIONS}`) {
  const env = { ...process.env, NODE_OPTIONS: '' };
  const { error, status } = spawnSync(nodeProgram(), [...OPTIONS, ...process.argv.slice(1)], { env, stdio: 'inherit' });
  if (error) console.error(`failed to run Node.js ${NODE_VERSION}: ${error.message}`);
  process.exit(status ?? 1);
}

const { buildComponent } = await import('./component.mjs');
writeFileSync(join(output, 'interpreter.wasm'), await buildComponent(projectWit));
