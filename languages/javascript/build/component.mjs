// The steps that produce the interpreter. See `decisions/0050-javascript.md` for the design.
import { cpSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { createWorld } from '@bytecodealliance/jco-transpile';
import { componentEmbed, componentNew } from '@bytecodealliance/jco-transpile/wasm-tools';
import { bundleRuntime, packAssets } from './assets.mjs';
import { WASI_VERSION, wasiDefinitions } from './downloads.mjs';
import { nativeFunctions } from './glue.mjs';
import { readFacts } from './library.mjs';
import { Linker } from './link.mjs';
import { withInitialMemory } from './sections.mjs';
import { takeSnapshot } from './snapshot.mjs';
import { parseWit } from './wit.mjs';

/** Returns the component. `projectWit` is an optional directory with a world whose imports it also gets. */
export async function buildComponent(projectWit) {
  const work = mkdtempSync(join(tmpdir(), 'coracle-javascript-'));
  try {
    const paths = [assembleWorld(work), projectWit].filter(Boolean);
    const merged = await createWorld(
      paths.map((path) => ({ path })),
      'quickjs',
    );
    // jco adds an export for its own script engine.
    const witSource = merged.wit.replace(/export \S*script-loader\S*;/, '');
    const wit = parseWit(witSource);

    const assets = await packAssets();
    const runtime = await bundleRuntime({ assets: assets.index, facts: readFacts(), wit });
    const functions = nativeFunctions(wit);
    const linker = await Linker.prepare(work, functions);
    const linked = await linker.link(assets.bytes);

    const binary = withInitialMemory(linked, takeSnapshot(linked, functions, runtime));
    return await componentNew(await componentEmbed({ binary, witSource, world: merged.worldName }));
  } finally {
    rmSync(work, { recursive: true });
  }
}

/** Copies the `wit` directory, and adds WASI to its dependencies. */
function assembleWorld(work) {
  const world = join(work, 'wit');
  const dependencies = join(world, 'deps');
  cpSync(fileURLToPath(new URL('../wit', import.meta.url)), world, { recursive: true });
  for (const name of readdirSync(dependencies)) {
    const path = join(dependencies, name);
    writeFileSync(path, readFileSync(path, 'utf8').replace(/(wasi:io\/\w+)@[\d.]+\d/g, `$1@${WASI_VERSION}`));
  }
  cpSync(wasiDefinitions(), dependencies, { recursive: true });
  return world;
}
