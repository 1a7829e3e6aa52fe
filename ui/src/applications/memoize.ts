/** Memoization by object identity, which watches preserve for unchanged objects. */

/** Caches the result of `compute` until its argument is garbage collected. */
export function memoize<A extends object, R extends object>(compute: (argument: A) => R): (argument: A) => R {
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
