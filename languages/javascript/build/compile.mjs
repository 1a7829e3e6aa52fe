// Compiles TypeScript modules of the project in the working directory, and the project's modules that they import.
// Each is written next to its source, so that relative paths remain valid. Packages are not bundled.
// Usage: node compile.mjs REQUEST_FILE. See javascript/mod.rs in the coracle-build crate.
import { readFileSync } from 'node:fs';
import { isAbsolute, relative } from 'node:path';
import { buildOrExit } from './rolldown.mjs';

const { modules, extension, output } = JSON.parse(readFileSync(process.argv[2], 'utf8'));

const plugin = {
  name: 'coracle',
  async resolveId(id, importer, options) {
    if (/^[./\0]/.test(id) || id.startsWith('@oxc-project/runtime')) return null;
    // An alias in tsconfig.json, or a package of the workspace, can also refer to TypeScript.
    const resolved = await this.resolve(id, importer, options);
    const isOwn = resolved && !resolved.external && !resolved.id.includes('/node_modules/');
    return isOwn ? resolved : { id, external: true };
  },
};

function fileName({ facadeModuleId }) {
  if (!facadeModuleId || !isAbsolute(facadeModuleId)) return `[name].${extension}`;
  return `${relative('.', facadeModuleId).replaceAll('../', '_workspace/')}.${extension}`;
}

await buildOrExit({
  input: modules,
  plugins: [plugin],
  tsconfig: true,
  treeshake: false,
  transform: { target: 'es2024' },
  output: {
    dir: output,
    entryFileNames: fileName,
    format: extension === 'mjs' ? 'esm' : 'cjs',
    exports: 'named',
    preserveModules: true,
  },
});
