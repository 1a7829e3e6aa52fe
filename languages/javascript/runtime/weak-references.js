// Delays the collection of weakly referenced objects.
//
// The engine counts references, so it frees an object at once, even within the job that created its WeakRef. Programs
// rely on more than that. For example, `fetch` cancels a body when its Response is collected. Targets therefore stay
// alive for two generations, much as they do in V8's young generation.
import { native } from './engine.js';

/** A generation ends when it has this many targets, or when the heap has grown by this much. */
const GENERATION_TARGETS_MAX = 256;
const GENERATION_BYTES_MAX = 4 << 20;

const generations = [[], []];
let startBytes = 0;

export function installWeakReferences() {
  const { register } = FinalizationRegistry.prototype;
  FinalizationRegistry.prototype.register = function (target, ...rest) {
    register.call(this, target, ...rest);
    generations[0].push(target);
  };

  const { prototype } = WeakRef;
  globalThis.WeakRef = prototype.constructor = new Proxy(WeakRef, {
    construct(Class, values, newTarget) {
      generations[0].push(values[0]);
      return Reflect.construct(Class, values, newTarget);
    },
  });
}

/** Must be called between jobs. */
export function ageWeakTargets() {
  const { length } = generations[0];
  if (length + generations[1].length === 0) return;
  const bytes = native.qjs_get_allocated_size();
  if (length < GENERATION_TARGETS_MAX && bytes - startBytes < GENERATION_BYTES_MAX) {
    startBytes = Math.min(startBytes, bytes);
    return;
  }
  generations[1] = generations[0];
  generations[0] = [];
  startBytes = bytes;
}
