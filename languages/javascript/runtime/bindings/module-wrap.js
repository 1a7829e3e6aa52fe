// ECMAScript modules.
//
// The library expects to list a module's imports, load them, and then link them. The engine instead loads imports while
// it compiles a module. A module therefore reports no imports and is compiled only when it is instantiated. The engine's
// callbacks then request each import from the library's loader.
import { EVAL_COMPILE_ONLY, EVAL_MODULE, evaluate, hasTopLevelAwait, native } from '../engine.js';
import { readCString, setCallback, withCString } from '../engine.js';
import { supportLegacyRegExp } from '../legacy-regexp.js';
import { symbols } from './defaults.js';
import { findSourceMap } from './contextify.js';

const PROMISE_REJECTED = 2;

export default function moduleWrap({ binding, require }) {
  const { kErrored, kEvaluated, kEvaluating, kEvaluationPhase, kInstantiated, kUninstantiated } = binding;
  /** The modules by the names that the engine knows them by. */
  const byName = new Map();
  const callbacks = {};

  class ModuleWrap {
    #name;
    #source;
    #compiled;
    #status = kUninstantiated;
    #promise;
    #imports = [];
    /** For a synthetic module: the names of its exports, the function that computes them, and one that sets them. */
    #exportNames;
    #evaluateExports;
    #setExport;

    constructor(url, _context, source, evaluateExports) {
      this.url = url;
      this.synthetic = Array.isArray(source);
      this.#name = byName.has(url) ? `${url}#${byName.size}` : url;
      byName.set(this.#name, this);
      if (this.synthetic) {
        this.#exportNames = source;
        this.#evaluateExports = evaluateExports;
        this.#source = syntheticSource(source);
      } else {
        this.#source = source;
        this.sourceMapURL = findSourceMap(source);
        supportLegacyRegExp(source);
      }
    }

    getModuleRequests() {
      return [];
    }

    link() {}

    instantiate() {
      if (native.JS_ResolveModule(this.#compile()) < 0) throw native.JS_GetException();
    }

    #compile() {
      if (this.#status !== kUninstantiated) return this.#compiled;
      this.#compiled = evaluate(this.#source, this.#name, EVAL_MODULE | EVAL_COMPILE_ONLY);
      this.#status = kInstantiated;

      const meta = native.JS_GetImportMeta(this.#compiled);
      if (this.synthetic) {
        meta.evaluate = (setExport) => {
          this.#setExport = setExport;
          this.#evaluateExports();
        };
      } else if (/\bimport\s*\.\s*meta\b/.test(this.#source)) {
        this.#initializeMeta(meta);
      }
      this.#source = undefined;
      return this.#compiled;
    }

    #initializeMeta(meta) {
      const { url } = this;
      if (url.startsWith('file:')) {
        const filename = require('internal/url').fileURLToPath(url);
        Object.assign(meta, { dirname: require('path').dirname(filename), filename });
      }
      Object.assign(meta, { main: this.isMain === true, resolve: callbacks.createResolve(url), url });
    }

    evaluate() {
      if (this.#status === kInstantiated) {
        this.#status = kEvaluating;
        try {
          this.#promise = native.JS_EvalFunction(this.#compiled);
        } catch (error) {
          this.#promise = Promise.reject(error);
        }
        native.JS_PromiseMarkAsHandled(this.#promise);
        this.#status = native.JS_PromiseState(this.#promise) === PROMISE_REJECTED ? kErrored : kEvaluated;
      }
      return this.#promise;
    }

    /** The library has checked `hasAsyncGraph`. */
    evaluateSync() {
      this.evaluate().catch(() => {});
      if (this.#status === kErrored) throw this.getError();
      return this.getNamespace();
    }

    /** This is false until the module is compiled. */
    get hasTopLevelAwait() {
      return this.#compiled !== undefined && hasTopLevelAwait(this.#compiled);
    }

    get hasAsyncGraph() {
      const graph = new Set([this]);
      for (const module of graph) {
        if (module.hasTopLevelAwait) return true;
        for (const imported of module.#imports) graph.add(imported);
      }
      return false;
    }

    getError() {
      return native.JS_PromiseResult(this.#promise);
    }

    getNamespace() {
      return native.JS_GetModuleNamespace(this.#compiled);
    }

    getStatus() {
      return this.#status;
    }

    setExport(name, value) {
      this.#setExport(this.#exportNames.indexOf(name), value);
    }

    static resolve(referrer, specifier, attributes) {
      const parent = byName.get(referrer);
      if (parent.facadeOf) return parent.facadeOf.#name;
      const loader = require('internal/modules/esm/loader').getOrInitializeCascadedLoader();
      const { kImportInRequiredESM } = require('internal/modules/esm/utils').requestTypes;
      const request = { specifier, attributes: { __proto__: null, ...attributes }, phase: kEvaluationPhase };
      const { module } = loader.getOrCreateModuleJob(parent.url, request, kImportInRequiredESM);
      parent.#imports.push(module);
      return module.#name;
    }

    static load(name) {
      return byName.get(name).#compile();
    }
  }

  const normalize = (_context, referrer, specifier, attributes) => {
    const name = ModuleWrap.resolve(readCString(referrer), readCString(specifier), attributes);
    return withCString(name, (address) => native.js_strdup(address));
  };
  const load = (_context, name) => native.pointer_of(ModuleWrap.load(readCString(name)));
  native.JS_SetModuleLoaderFunc2(0, setCallback('load_module', load), 0, 0);
  native.JS_SetModuleNormalizeFunc2(setCallback('normalize_module', normalize));

  const importDynamically = (_context, referrer, specifier, token, attributes) => {
    const name = readCString(referrer);
    // Code from `eval` has no file. Its imports are relative to the working directory.
    const url = byName.get(name)?.url ?? (name.startsWith('/') ? name : require('internal/util').getCWDURL().href);
    const values = [readCString(specifier), kEvaluationPhase, { __proto__: null, ...attributes }, url];
    native.JS_FinishDynamicImport(
      token,
      callbacks.import(symbols.vm_dynamic_import_default_internal, ...values),
      undefined,
    );
  };
  native.JS_SetDynamicImportFunc(setCallback('import_dynamically', importDynamically), 0);

  return {
    ModuleWrap,
    setImportModuleDynamicallyCallback: (callback) => (callbacks.import = callback),
    setImportMetaResolveInitializer: (callback) => (callbacks.createResolve = callback),
    // The library's callback is only for the modules of `node:vm`.
    setInitializeImportMetaObjectCallback() {},
    throwIfPromiseRejected(promise) {
      if (native.JS_PromiseState(promise) === PROMISE_REJECTED) throw native.JS_PromiseResult(promise);
    },
    /** `require` returns a module with a default export in this form, which transpiled code expects. */
    createRequiredModuleFacade(original) {
      const source = `export * from 'original'; export { default } from 'original'; export const __esModule = true;`;
      const facade = Object.assign(new ModuleWrap(original.url, undefined, source), { facadeOf: original });
      facade.instantiate();
      return facade.evaluateSync();
    },
  };
}

function syntheticSource(names) {
  const declarations = names.map((name, index) => `let e${index}; export { e${index} as ${JSON.stringify(name)} };`);
  const cases = names.map((_, index) => `case ${index}: return e${index} = value;`);
  return `${declarations.join('')} import.meta.evaluate((index, value) => { switch (index) { ${cases.join('')} } });`;
}
