// The interfaces that the interpreter imports, as JavaScript functions and classes. They are created on first use.
import wit from 'build:wit';
import { MEMORY_OFFSET, addressOf, allocate, bytes, memory, native } from './engine.js';
import { camelCase, createCodec } from './host/codecs.js';
import { FLAT_PARAMETERS_MAX, layoutOf } from './host/layout.js';

const ADOPT = Symbol('adopt');
const interfaces = new Map();
const classes = new Map();
/** Unregistering takes linear time, so a dropped resource stays registered. */
const finalizer = new FinalizationRegistry(drop);
const dropWhenCollected = finalizer.register.bind(finalizer);

/** The names of the imported interfaces, with and without their versions. */
export const interfaceNames = Object.entries(wit.interfaces).flatMap(([key, { module }]) => [key, module]);

/** Thrown for the error case of a `result`. */
export class HostError extends Error {
  name = 'ComponentError';

  constructor(payload) {
    const detail = typeof payload?.val === 'string' ? `: ${payload.val}` : '';
    super(typeof payload === 'string' ? payload : `${payload?.tag ?? 'the host reported an error'}${detail}`);
    this.payload = payload;
  }
}

/** Returns the functions and resource classes of an interface, such as `wasi:io/poll`. */
export function host(name) {
  return interfaces.get(name) ?? bindInterface(name.replace(/@.*/, ''));
}

/** Creates the functions and methods of an interface ahead of their first use, without calling the host. */
export function bindFunctions(name) {
  for (const member of Object.values(host(name))) Object.values(member.prototype ?? {});
}

function bindInterface(key) {
  if (interfaces.has(key)) return interfaces.get(key);
  const { functions, resources } = wit.interfaces[key];
  const exports = {};
  for (const resource of resources) {
    const Class = defineResource(key, resource);
    classes.set(`${key}#${resource}`, Class);
    exports[Class.name] = Class;
  }
  for (const definition of functions) {
    const { name, resource, role } = definition;
    const Class = classes.get(`${key}#${resource}`);
    const owner = role === 'method' ? Class.prototype : (Class ?? exports);
    defineLazily(owner, role === 'constructor' ? ADOPT : camelCase(name), () => bindFunction(key, definition));
  }
  interfaces.set(key, exports);
  return exports;
}

function defineLazily(owner, key, create) {
  const get = () => {
    const value = create();
    Object.defineProperty(owner, key, { value, writable: true });
    return value;
  };
  Object.defineProperty(owner, key, { get, configurable: true, enumerable: true });
}

function classOf(reference) {
  if (!classes.has(reference)) host(reference.split('#')[0]);
  return classes.get(reference);
}

function defineResource(key, resource) {
  const name = camelCase(`-${resource}`);
  const dropHandle = native[`${key}#[resource-drop]${resource}`];
  class Resource {
    #state;

    constructor(...values) {
      // biome-ignore lint/correctness/noConstructorReturn: the bound constructor creates the object
      if (values[0] !== ADOPT) return Resource[ADOPT](...values);
      this.#state = { handle: values[1], dropHandle };
      dropWhenCollected(this, this.#state);
    }

    static adopt(handle) {
      return new Resource(ADOPT, handle);
    }

    /** With `release`, the object gives up its ownership. */
    static handleOf(value, release) {
      const state = value.#state;
      const { handle } = state;
      if (handle === 0) throw new TypeError(`invalid ${name}: the resource has been dropped`);
      if (release) state.handle = 0;
      return handle;
    }

    [Symbol.dispose]() {
      drop(this.#state);
    }
  }
  return Object.defineProperty(Resource, 'name', { value: name });
}

function drop(state) {
  if (state.handle !== 0) state.dropHandle(state.handle);
  state.handle = 0;
}

function bindFunction(key, { field, role, parameters, result }) {
  const call = native[`${key}#${field}`];
  const layout = layoutOf({ kind: 'tuple', members: parameters }, wit.types);
  const { flatten, store } = createCodec(layout, classOf);
  const finish = result ? bindResult(call, layoutOf(result, wit.types)) : (values) => call(...values);
  return function (...items) {
    if (role === 'method') items.unshift(this);
    const values = [];
    const retained = [];
    if (layout.flat.length <= FLAT_PARAMETERS_MAX) {
      flatten(items, values, retained);
    } else {
      retained.push(new Uint8Array(layout.size));
      values.push(addressOf(retained[0]));
      store(items, values[0], retained);
    }
    return finish(values);
  };
}

/** Returns a function that makes the call with flattened arguments, and converts its result. */
function bindResult(call, layout) {
  // Host functions do not call back, so each function can reuse one area for its result.
  const area = allocate(Math.max(layout.size, 8));
  const View = { I: BigInt64Array, d: Float64Array, f: Float32Array, i: Int32Array }[layout.flat];
  const direct = View && new View(memory, MEMORY_OFFSET + area, 1);
  const invoke = direct ? (values) => (direct[0] = call(...values)) : (values) => call(...values, area);

  if (layout.kind !== 'result') {
    const { load } = createCodec(layout, classOf);
    return (values) => {
      invoke(values);
      return load(area);
    };
  }
  const [success, failure] = layout.members.map((member) => member && createCodec(member, classOf));
  const payload = area + layout.payloadOffset;
  return (values) => {
    invoke(values);
    if (bytes[area] !== 0) throw new HostError(failure?.load(payload));
    return success?.load(payload);
  };
}
