/** Watches keep the identity of what did not change, so what is derived from an object is derived once. */

/** `compute`, remembering its result for as long as the argument lives. */
export function memoized<A extends object, R extends object>(compute: (argument: A) => R): (argument: A) => R {
  const results = new WeakMap<A, R>();
  return (argument) => {
    let result = results.get(argument);
    if (!result) {
      result = compute(argument);
      results.set(argument, result);
    }
    return result;
  };
}
