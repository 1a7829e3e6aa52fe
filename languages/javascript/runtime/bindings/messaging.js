// `structuredClone`, and message channels whose two ends are in this process.
// See https://html.spec.whatwg.org/multipage/structured-data.html.
import { codedError } from '../errors.js';
import { defer } from '../loop.js';
import { loaders } from './builtins.js';
import { privateSymbols, symbols } from './defaults.js';
import { checks } from './types.js';

const ERRORS = { __proto__: null, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError };
const UNCLONEABLE = [
  'isGeneratorObject',
  'isMapIterator',
  'isPromise',
  'isProxy',
  'isSetIterator',
  'isSymbolObject',
  'isWeakMap',
  'isWeakSet',
];
const CLONEABLE = 2;

/** A function that copies it, for each object of a binding that can be cloned. */
export const cloners = new WeakMap();
/** The peer, the queue and the status of each port. */
const ports = new WeakMap();
let createObject;

export default function messaging() {
  const { DOMException, QuotaExceededError } = loaders.perContext;
  return {
    DOMException,
    MessageChannel,
    MessagePort,
    QuotaExceededError,
    structuredClone: (value, options) => cloneAndTransfer(value, options.transfer),
    setDeserializerCreateObjectFunction: (callback) => (createObject = callback),
    exposeLazyDOMExceptionProperty(target) {
      Object.defineProperty(target, 'DOMException', { value: DOMException, writable: true, configurable: true });
    },
    drainMessagePort: deliver,
    stopMessagePort: (port) => (ports.get(port).isStarted = false),
    receiveMessageOnPort(port) {
      const { queue } = ports.get(port);
      return queue.length > 0 ? queue.shift().data : symbols.no_message_symbol;
    },
  };
}

function cloneError(message) {
  return new loaders.perContext.DOMException(message, 'DataCloneError');
}

function cloneAndTransfer(value, transfer = []) {
  const copies = new Map();
  for (const item of transfer) {
    const isBuffer =
      checks.isArrayBuffer(item) && !item.detached && !item[privateSymbols.untransferable_object_private_symbol];
    if (ports.has(item)) copies.set(item, item);
    else if (!isBuffer) throw cloneError('Cannot transfer object of unsupported type.');
  }
  const copy = clone(value, copies);
  for (const item of transfer) if (!ports.has(item)) item.transfer();
  return copy;
}

function clone(value, copies) {
  if (typeof value === 'function' || typeof value === 'symbol')
    throw cloneError(`${String(value)} could not be cloned.`);
  if (typeof value !== 'object' || value === null) return value;
  if (copies.has(value)) return copies.get(value);

  const copy = cloneShallow(value, copies);
  if (copy) return copies.set(value, copy) && copy;

  const container = checks.isMap(value) ? new Map() : checks.isSet(value) ? new Set() : undefined;
  const target = container ?? (Array.isArray(value) ? new Array(value.length) : {});
  copies.set(value, target);
  if (checks.isMap(value)) {
    for (const [key, item] of [...Map.prototype.entries.call(value)])
      target.set(clone(key, copies), clone(item, copies));
  } else if (checks.isSet(value)) {
    for (const item of [...Set.prototype.values.call(value)]) target.add(clone(item, copies));
  } else {
    for (const key of Object.keys(value)) define(target, key, clone(value[key], copies), true);
  }
  return target;
}

/** Returns nothing for arrays, collections and plain objects. */
function cloneShallow(value, copies) {
  if (cloners.has(value)) return cloners.get(value)();
  const mode = value[privateSymbols.transfer_mode_private_symbol];
  if (mode & CLONEABLE) {
    const { data, deserializeInfo } = value[symbols.messaging_clone_symbol]();
    const copy = createObject(deserializeInfo);
    copy[symbols.messaging_deserialize_symbol](data);
    return copy;
  }
  if (mode !== undefined || ports.has(value) || UNCLONEABLE.some((check) => checks[check](value))) {
    throw cloneError(`${Object.prototype.toString.call(value)} could not be cloned.`);
  }

  if (checks.isBoxedPrimitive(value)) return Object(value.valueOf());
  if (checks.isDate(value)) return new Date(value.getTime());
  if (checks.isRegExp(value)) return new RegExp(value.source, value.flags);
  if (checks.isSharedArrayBuffer(value)) return value;
  if (checks.isArrayBuffer(value)) return value.slice(0);
  if (ArrayBuffer.isView(value)) {
    const View = globalThis[value[Symbol.toStringTag]];
    return new View(clone(value.buffer, copies), value.byteOffset, value.length ?? value.byteLength);
  }
  if (checks.isNativeError(value)) {
    const copy = Object.assign(new (ERRORS[value.name] ?? Error)(value.message), { stack: value.stack });
    copies.set(value, copy);
    if (Object.hasOwn(value, 'cause')) define(copy, 'cause', clone(value.cause, copies), false);
    return copy;
  }
}

function define(target, key, value, enumerable) {
  Object.defineProperty(target, key, { value, enumerable, writable: true, configurable: true });
}

function MessageChannel() {
  this.port1 = Object.create(MessagePort.prototype);
  this.port2 = Object.create(MessagePort.prototype);
  ports.set(this.port1, { peer: this.port2, queue: [], isStarted: false, isReferenced: false });
  ports.set(this.port2, { peer: this.port1, queue: [], isStarted: false, isReferenced: false });
  this.port1[symbols.oninit]();
  this.port2[symbols.oninit]();
}

function MessagePort() {
  throw codedError(TypeError, 'ERR_CONSTRUCT_CALL_INVALID', 'Constructor cannot be called');
}

// Only this process can send a message, so a port that waits for one never has to keep it running.
Object.assign(MessagePort.prototype, {
  postMessage(value, options) {
    const transfer = [...(options?.transfer ?? (options?.[Symbol.iterator] ? options : []))];
    const data = cloneAndTransfer(value, transfer);
    const { peer } = ports.get(this);
    if (!peer) return;
    ports.get(peer).queue.push({ data, ports: transfer.filter((item) => ports.has(item)) });
    defer(() => deliver(peer));
  },
  start() {
    ports.get(this).isStarted = true;
    defer(() => deliver(this));
  },
  close() {
    const { peer } = ports.get(this);
    for (const port of peer ? [this, peer] : []) {
      ports.get(port).peer = undefined;
      defer(() => port[symbols.handle_onclose]());
    }
  },
  ref() {
    ports.get(this).isReferenced = true;
  },
  unref() {
    ports.get(this).isReferenced = false;
  },
  hasRef() {
    return ports.get(this).isReferenced;
  },
});

function deliver(port) {
  const state = ports.get(port);
  for (let count = state.queue.length; count > 0 && state.isStarted; count--) {
    const message = state.queue.shift();
    if (message) loaders.perContext.emitMessage.call(port, message.data, message.ports, 'message');
  }
}
