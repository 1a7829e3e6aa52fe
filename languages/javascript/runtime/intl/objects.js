// The conventions of ECMA-402 for options, constructors and properties.

export function toOptions(options) {
  if (options === null) {
    throw new TypeError('Intl options must not be null');
  }
  return options === undefined ? { __proto__: null } : Object(options);
}

export function stringOption(options, name, allowed) {
  const value = options[name];
  if (value === undefined) {
    return undefined;
  }

  const text = `${value}`;
  if (allowed && !allowed.includes(text)) {
    throw new RangeError(`Value ${text} out of range for Intl options property ${name}`);
  }
  return text;
}

export function booleanOption(options, name) {
  const value = options[name];
  return value === undefined ? undefined : Boolean(value);
}

/** Defines properties that are not enumerable, like those of built-in objects. */
export function defineBuiltins(target, properties) {
  for (const [name, value] of Object.entries(properties)) {
    Object.defineProperty(target, name, { value, writable: true, enumerable: false, configurable: true });
  }
}

export function defineToStringTag(target, value) {
  Object.defineProperty(target, Symbol.toStringTag, { value, configurable: true });
}

/** Returns a constructor for the objects of `prototype` that `construct(locales, options, newTarget)` creates. */
export function intlConstructor(name, prototype, { construct, supportedLocalesOf }) {
  const callable = ['Collator', 'DateTimeFormat', 'NumberFormat'].includes(name);

  function Constructor(locales = undefined, options = undefined) {
    if (!new.target && !callable) {
      throw new TypeError(`Constructor Intl.${name} requires 'new'`);
    }
    return construct(locales, options, new.target ?? Constructor);
  }

  Object.defineProperty(Constructor, 'name', { value: name });
  Object.defineProperty(Constructor, 'prototype', { value: prototype, writable: false });
  defineBuiltins(Constructor, { supportedLocalesOf });
  defineBuiltins(prototype, { constructor: Constructor });
  defineToStringTag(prototype, `Intl.${name}`);
  return Constructor;
}
