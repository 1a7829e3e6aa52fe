// The checks of `util.types`, which compare the engine's class of a value with that of a sample.
import { EVAL_COMPILE_ONLY, EVAL_MODULE, evaluate, native } from '../engine.js';

const classOf = native.JS_GetClassID;

/** Returns a check for the classes of `samples`. */
function like(...samples) {
  const [first, ...others] = samples.map((sample) => classOf(sample));
  if (others.length === 0) return (value) => classOf(value) === first;
  return (value) => classOf(value) === first || others.includes(classOf(value));
}

function emptyNamespace() {
  const module = evaluate('', 'sample', EVAL_MODULE | EVAL_COMPILE_ONLY);
  native.JS_EvalFunction(module);
  return native.JS_GetModuleNamespace(module);
}

const ARGUMENTS = evaluate(
  `[(function () { return arguments })(), (function () { 'use strict'; return arguments })()]`,
  '',
);
const BOXED = [1n, true, 1, '', Symbol()].map((value) => Object(value));
const generator = function* () {};
const asyncGenerator = async function* () {};

export const checks = {
  isAnyArrayBuffer: like(new ArrayBuffer(0), new SharedArrayBuffer(0)),
  isArgumentsObject: like(...ARGUMENTS),
  isArrayBuffer: like(new ArrayBuffer(0)),
  isAsyncFunction: like(async () => {}, asyncGenerator),
  isBigIntObject: like(BOXED[0]),
  isBooleanObject: like(BOXED[1]),
  isBoxedPrimitive: like(...BOXED),
  isDate: like(new Date(0)),
  isExternal: () => false,
  isGeneratorFunction: like(generator, asyncGenerator),
  isGeneratorObject: like(generator(), asyncGenerator()),
  isMap: like(new Map()),
  isMapIterator: like(new Map().keys()),
  isModuleNamespaceObject: like(emptyNamespace()),
  isNativeError: Error.isError,
  isNumberObject: like(BOXED[2]),
  isPromise: like(Promise.resolve()),
  isProxy: like(new Proxy({}, {})),
  isRegExp: like(/a/),
  isSet: like(new Set()),
  isSetIterator: like(new Set().keys()),
  isSharedArrayBuffer: like(new SharedArrayBuffer(0)),
  isStringObject: like(BOXED[3]),
  isSymbolObject: like(BOXED[4]),
  isWeakMap: like(new WeakMap()),
  isWeakSet: like(new WeakSet()),
};

export default () => checks;
