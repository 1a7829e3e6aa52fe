// Reads package.json files for the module loaders.
import { UV, codedError, errnoOf, systemError } from '../errors.js';
import { readText } from './fs/paths.js';

const dirname = (path) => path.slice(0, Math.max(path.lastIndexOf('/'), 0));
const ifString = (value) => (typeof value === 'string' ? value : undefined);
const serialize = (value) => (typeof value === 'object' && value !== null ? JSON.stringify(value) : ifString(value));

export default function modules({ binding, require }) {
  const packages = new Map();
  const toPath = (location) =>
    location.startsWith('file:') ? require('internal/url').fileURLToPath(location) : location;
  const typeOf = (fields) => (Array.isArray(fields) && fields[2] !== 'none' ? fields[2] : undefined);

  function readPackageJSON(path) {
    if (!packages.has(path)) packages.set(path, readPackage(path));
    return packages.get(path);
  }

  /** Returns the fields of the nearest package, or else the last path that was tried. */
  function findScope(location) {
    for (let directory = dirname(toPath(location)); ; directory = dirname(directory)) {
      const path = `${directory}/package.json`;
      if (directory.endsWith('/node_modules')) return path;
      const fields = readPackageJSON(path);
      if (fields || directory === '') return fields ?? path;
    }
  }

  return {
    readPackageJSON,
    getPackageScopeConfig: findScope,
    getPackageType: (url) => typeOf(findScope(url)),
    getNearestParentPackageJSONType: (path) => typeOf(findScope(path)),
    getNearestParentPackageJSON(path) {
      const scope = findScope(path);
      return Array.isArray(scope) ? scope : undefined;
    },
    enableCompileCache: () => [
      binding.compileCacheStatus.indexOf('FAILED'),
      'the compile cache is not supported in Coracle',
      '',
    ],
    flushCompileCache() {},
    getCompileCacheDir: () => '',
  };
}

export function cjsLexer({ require }) {
  return {
    parse(source) {
      const lexer = require('internal/deps/cjs-module-lexer');
      try {
        const { exports, reexports } = lexer.parse(source ?? '');
        return [new Set(exports), reexports];
      } catch {
        // Evaluating the module reports the syntax error.
        return [new Set(), []];
      }
    },
  };
}

/** Returns the fields in the order that the library expects, or nothing if the file does not exist. */
function readPackage(path) {
  let manifest;
  try {
    manifest = JSON.parse(readText(path).replace(/^\ufeff/, ''));
  } catch (error) {
    if (error instanceof SyntaxError)
      throw codedError(Error, 'ERR_INVALID_PACKAGE_CONFIG', `Invalid package config ${path}.`);
    const errno = errnoOf(error);
    if ([UV.ENOENT, UV.ENOTDIR, UV.EISDIR].includes(errno)) return undefined;
    throw systemError(errno, 'open', path);
  }
  const { name, main, type, imports, exports } = manifest ?? {};
  const knownType = type === 'commonjs' || type === 'module' ? type : 'none';
  return [ifString(name), ifString(main), knownType, serialize(imports), serialize(exports), path];
}
