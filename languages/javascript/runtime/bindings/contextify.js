// Compiles CommonJS modules and the scripts of `node:vm`.
import { EVAL_COMPILE_ONLY, evaluate, native } from '../engine.js';
import { unsupported } from '../errors.js';
import { supportLegacyRegExp } from '../legacy-regexp.js';
import { privateSymbols } from './defaults.js';

const HOST_ID = privateSymbols.host_defined_option_symbol;
const CONTEXT = privateSymbols.contextify_context_private_symbol;
const COMMONJS_PARAMETERS = ['exports', 'require', 'module', '__filename', '__dirname'];
const MODULE_SYNTAX = /(^|[;}])\s*(import\s*[\w{*'"]|export\s*[\w{*])|\bimport\.meta\b|\bawait\b/m;

export default function contextify() {
  class ContextifyScript {
    #run;

    constructor(code, filename, lineOffset = 0, _columnOffset, cachedData, _produceCachedData, _context, id) {
      supportLegacyRegExp(code);
      const bytecode = evaluate(code, filename, EVAL_COMPILE_ONLY, lineOffset + 1);
      // Bytecode belongs to the context that has compiled it.
      this.#run = (context) =>
        context ? context.evaluate(code, filename, lineOffset + 1) : native.JS_EvalFunction(bytecode);
      this[HOST_ID] = id;
      if (cachedData) this.cachedDataRejected = true;
    }

    runInContext(sandbox, timeout) {
      if (timeout > 0) throw unsupported('the timeout option of node:vm');
      return this.#run(sandbox?.[CONTEXT]);
    }
  }

  return {
    ContextifyScript,
    makeContext(object, _name, _origin, allowsStrings, _allowsWasm, hasOwnMicrotasks, id) {
      if (!allowsStrings || hasOwnMicrotasks)
        throw unsupported('the codeGeneration or microtaskMode option of node:vm');
      const context = new Context(typeof object === 'symbol' ? undefined : object);
      context.sandbox[CONTEXT] = context;
      context.sandbox[HOST_ID] = id;
      return context.sandbox;
    },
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

/** A separate global object, whose variables are the properties of a sandbox object. */
class Context {
  #address = native.JS_NewContext();
  #global = evaluate('this', '', 0, 1, this.#address);
  #builtins = new Set(Reflect.ownKeys(this.#global));
  #linked = new Set();
  #copied = new Set();

  constructor(sandbox) {
    this.sandbox = sandbox ?? this.#global;
    // The context lives as long as one of its functions.
    this.realm = this.#global.eval;
    native.JS_FreeContext(this.#address);
  }

  evaluate(code, filename, line) {
    this.#link();
    for (const key of this.#copied) this.#global[key] = this.sandbox[key];
    try {
      return evaluate(code, filename, 0, line, this.#address);
    } finally {
      for (const key of this.#copied) this.sandbox[key] = this.#global[key];
      this.#link();
    }
  }

  /** The engine cannot intercept a global, so a new variable or property is shared when a script starts or ends. */
  #link() {
    const { sandbox } = this;
    const global = this.#global;
    if (sandbox === global) return;
    for (const key of Reflect.ownKeys(global)) {
      if (!this.#builtins.has(key) && !this.#linked.has(key)) Reflect.set(sandbox, key, global[key]);
    }
    for (const key of Reflect.ownKeys(sandbox)) {
      if (this.#linked.has(key)) continue;
      const accessor = { get: () => sandbox[key], set: (value) => Reflect.set(sandbox, key, value), enumerable: true };
      // A declared variable cannot become an accessor, so it is copied each time.
      if (!Reflect.defineProperty(global, key, { ...accessor, configurable: true })) this.#copied.add(key);
      this.#linked.add(key);
    }
  }
}

export function findSourceMap(source) {
  const marker = '//# sourceMappingURL=';
  const tail = source.slice(source.trimEnd().lastIndexOf('\n') + 1);
  return tail.startsWith(marker) ? tail.slice(marker.length).trim() : undefined;
}

/** `line` is the number of the first line of `body`. */
function compileFunction(body, filename, parameters, line = 1) {
  supportLegacyRegExp(body);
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
