// Downloads the npm packages that are not dependencies, because the build needs only a few of their files.
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

/** The release whose library the interpreter contains. runtime/bindings implements its internal interfaces. */
export const NODE_VERSION = '26.15.1';
export const WASI_VERSION = '0.2.12';

const NODE_DIGESTS = {
  arm64: 'NK7EaNKQmgpHGI3bk48eZsXdgLUlg5Bj3kFw0xZqdDcNnZqlIZzcmUeR9NmMTIanFSIpVzrcTi9zOzfdFoyxFQ==',
  x64: '82fwYN3CqtVzekJVN9X42nvUc15qwR7kfgT0+njmxH/edUbwyqicOE+8pZ0CMxFqb1lZRi6kUjpoN7JQ5fkmLQ==',
};
const JCO_DIGEST = 'tx296CilxHBbdnMhfJ947FA4b28mG/G6drM6HsiAAGiI+cbmmDJ41EFV8dj0bwDZ/mLtE3vVS81pQNB21nhdVg==';
const CACHE = fileURLToPath(new URL('../node_modules/.cache/coracle', import.meta.url));

/** Returns the path of Node.js `NODE_VERSION`. An installed one is preferred to a download. */
export function nodeProgram() {
  if (process.versions.node === NODE_VERSION) return process.execPath;
  return download(`node-linux-${process.arch}@${NODE_VERSION}`, NODE_DIGESTS[process.arch], 'bin/node');
}

/** Returns a directory with a subdirectory for each package of WASI. */
export function wasiDefinitions() {
  return download('@bytecodealliance/jco@1.43.0', JCO_DIGEST, `lib/wit/builtin/${WASI_VERSION}`);
}

/** Extracts one file or directory of a package, whose archive must have the SHA-512 `digest`. */
function download(specifier, digest, path) {
  const extracted = join(CACHE, specifier.replace('/', '-'));
  if (existsSync(extracted)) return extracted;

  mkdirSync(CACHE, { recursive: true });
  const cwd = mkdtempSync(join(CACHE, 'download-'));
  try {
    const archive = execFileSync('npm', ['pack', '--loglevel=error', specifier], { cwd, encoding: 'utf8' }).trim();
    const hash = createHash('sha512').update(readFileSync(join(cwd, archive)));
    if (hash.digest('base64') !== digest) throw new Error(`failed to verify ${specifier}: unexpected checksum`);
    execFileSync('tar', ['xzf', archive, `package/${path}`], { cwd });
    if (!existsSync(extracted)) renameSync(join(cwd, 'package', path), extracted);
  } finally {
    rmSync(cwd, { recursive: true });
  }
  return extracted;
}
