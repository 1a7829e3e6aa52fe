// The three ways in which the library calls a file operation: synchronously, with a callback, or for a promise.
// The operation itself always runs at once, because WASI 0.2 has no asynchronous file operations.
import { errnoOf, systemError } from '../../errors.js';
import { defer } from '../../loop.js';
import { symbols } from '../defaults.js';

export class FSReqCallback {
  /** The operation has already run. */
  cancel() {}
}

/** `pathCount` is how many of the first arguments an error mentions. */
export function operation(syscall, pathCount, run) {
  return (...values) => {
    const index = values.findIndex(
      (value) => value instanceof FSReqCallback || value === symbols.fs_use_promises_symbol,
    );
    const request = values[index];
    if (request) values[index] = undefined;

    let result;
    try {
      result = run(...values);
    } catch (cause) {
      const paths = values.slice(0, pathCount).filter((path) => typeof path !== 'number');
      const error = systemError(errnoOf(cause), syscall, ...paths);
      if (!request) throw error;
      return complete(request, error);
    }
    return request ? complete(request, null, result) : result;
  };
}

/** Returns a class for an operation that has several steps. `run` throws, or returns the results for `ondone`. */
export function job(run) {
  return class {
    #values;

    constructor(...values) {
      this.#values = values;
    }

    run() {
      let outcome;
      try {
        outcome = [null, ...(run(...this.#values) ?? [])];
      } catch (error) {
        outcome = [error];
      }
      defer(() => this.ondone(...outcome));
    }
  };
}

function complete(request, error, result) {
  if (request instanceof FSReqCallback) {
    defer(() => (result === undefined ? request.oncomplete(error) : request.oncomplete(error, result)));
    return;
  }
  return new Promise((resolve, reject) => defer(() => (error ? reject(error) : resolve(result))));
}
