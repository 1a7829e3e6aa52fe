// Compiles CommonJS modules and the scripts of `node:vm`. There is only one context.
import { EVAL_COMPILE_ONLY, evaluate, native } from '../engine.js';
import { unsupported } from '../errors.js';
import { privateSymbols } from './defaults.js';

const HOST_ID = privateSymbols.host_defined_option_symbol;
const COMMONJS_PARAMETERS = ['exports', 'require', 'module', '__filename', '__dirname'];
const MODULE_SYNTAX = /(^|[;}])\s*(import\s*[\w{*'"]|export\s*[\w{*])|\bimport\.meta\b|\bawait\b/m;

export default function contextify() {
  class ContextifyScript {
    #bytecode;

    constructor(code, filename, lineOffset = 0, _columnOffset, cachedData, _produceCachedData, context, id) {
      this[HOST_ID] = id;
      if (context) throw unsupported('vm.createContext');
      this.#bytecode = evaluate(code, filename, EVAL_COMPILE_ONLY, lineOffset + 1);
      if (cachedData) this.cachedDataRejected = true;
    }

    runInContext(context, timeout) {
      if (context) throw unsupported('vm.createContext');
      if (timeout > 0) throw unsupported('the timeout option of node:vm');
      return native.JS_EvalFunction(this.#bytecode);
    }
  }

  return {
    ContextifyScript,
    containsModuleSyntax: (source, filename) => compileCommonJs(source, filename, true, true).canParseAsESM,
    compileFunctionForCJSLoader: (source, filename, _isMain, detects) => compileCommonJs(source, filename, detects),
    compileFunction(
      code,
      filename,
      lineOffset,
      _columnOffset,
      cachedData,
      _produces,
      context,
      extensions,
      parameters,
      id,
    ) {
      if (context || extensions?.length > 0) throw unsupported('vm.compileFunction with a context');
      const compiled = compileFunction(code, filename, parameters ?? [], lineOffset + 1);
      compiled[HOST_ID] = id;
      return { function: compiled, ...(cachedData && { cachedDataRejected: true }) };
    },
  };
}

export function findSourceMap(source) {
  const marker = '//# sourceMappingURL=';
  const tail = source.slice(source.trimEnd().lastIndexOf('\n') + 1);
  return tail.startsWith(marker) ? tail.slice(marker.length).trim() : undefined;
}

/** `line` is the number of the first line of `body`. */
function compileFunction(body, filename, parameters, line = 1) {
  const code = body.startsWith('#!') ? `//${body.slice(2)}` : body;
  const header = `(function (${parameters.join(', ')}) {`;
  return evaluate(`${header}${code}\n})`, filename, 0, line);
}

/** A source that has module syntax is parsed again as a module, which reports any other syntax error. */
function compileCommonJs(source, filename, detectsModules, ignoresErrors = false) {
  try {
    const compiled = compileFunction(source, filename, COMMONJS_PARAMETERS);
    return { function: compiled, canParseAsESM: false, sourceMapURL: findSourceMap(source) };
  } catch (error) {
    const canParseAsESM = detectsModules && error instanceof SyntaxError && MODULE_SYNTAX.test(source);
    if (canParseAsESM || ignoresErrors) return { canParseAsESM };
    throw error;
  }
}
