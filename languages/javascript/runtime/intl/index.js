// Intl and the locale-sensitive methods of the built-in types, which QuickJS lacks.
//
// Invariant: installing them reads neither assets nor the environment. Libraries and data load on first use.

import { unsupported } from '../errors.js';
import { cacheByArguments } from './cache.js';
import { Collator, collationFor } from './collator.js';
import { loadScript } from './data.js';
import { DateTimeFormat, formatterFactory } from './date-time-format.js';
import { loadConstructor } from './formatjs.js';
import { installLocalTime } from './local-time.js';
import { defaultLocale, getCanonicalLocales, languageOf } from './locales.js';
import { defineBuiltins, defineToStringTag } from './objects.js';
import { timeZoneIds } from './time-zones.js';

export { timeZoneOffset } from './local-time.js';

const FORMATJS_CONSTRUCTORS = [
  'DisplayNames',
  'DurationFormat',
  'ListFormat',
  'NumberFormat',
  'PluralRules',
  'RelativeTimeFormat',
  'Segmenter',
];

export function installIntl() {
  const intl = {};
  defineToStringTag(intl, 'Intl');
  defineBuiltins(intl, { Collator, DateTimeFormat, getCanonicalLocales, supportedValuesOf });
  for (const name of FORMATJS_CONSTRUCTORS) {
    defineLazily(intl, name, () => loadConstructor(name, intl));
  }
  defineLazily(intl, 'Locale', () => loadScript('Locale'));
  defineBuiltins(globalThis, { Intl: intl });

  installLocalTime();
  installStringMethods();
  installNumberMethods(intl);
  installDateMethods();
  installArrayMethods();
}

function defineLazily(target, name, load) {
  const set = (value) => defineBuiltins(target, { [name]: value });
  const get = () => {
    set(load());
    return target[name];
  };
  Object.defineProperty(target, name, { get, set, configurable: true });
}

function supportedValuesOf(key) {
  switch (`${key}`) {
    case 'calendar':
      return ['gregory'];
    case 'collation':
      return ['phonebk', 'pinyin'];
    case 'timeZone':
      return timeZoneIds();
    default:
      // The library probes these constructors.
      Reflect.get(Intl, 'NumberFormat');
      Reflect.get(Intl, 'DisplayNames');
      return loadScript('supportedValuesOf')(key);
  }
}

function installStringMethods() {
  let defaultCompare;
  defineBuiltins(String.prototype, {
    localeCompare(other, locales = undefined, options = undefined) {
      const text = thisString(this);
      if (locales === undefined && options === undefined) {
        defaultCompare ??= collationFor().compare;
        return defaultCompare(text, `${other}`);
      }
      return collationFor(locales, options).compare(text, `${other}`);
    },

    toLocaleLowerCase(locales = undefined) {
      const text = thisString(this);
      const language = caseLanguage(locales);
      if (language === 'tr' || language === 'az') {
        return text
          .replace(/İ|I\u0307/g, 'i')
          .replaceAll('I', 'ı')
          .toLowerCase();
      }
      if (language === 'lt' && /[ÌÍĨ]|[IJĮ]\p{M}/u.test(text)) {
        throw unsupported('toLocaleLowerCase for Lithuanian text with stress marks');
      }
      return text.toLowerCase();
    },

    toLocaleUpperCase(locales = undefined) {
      const text = thisString(this);
      const language = caseLanguage(locales);
      if (language === 'tr' || language === 'az') {
        return text.replaceAll('i', 'İ').toUpperCase();
      }
      if (language === 'lt') {
        return text.replace(/(?<=\p{Soft_Dotted})\u0307/gu, '').toUpperCase();
      }
      return language === 'el' ? greekUpperCase(text) : text.toUpperCase();
    },
  });
}

function thisString(value) {
  if (value === undefined || value === null) {
    throw new TypeError('String.prototype method called on null or undefined');
  }
  return `${value}`;
}

function caseLanguage(locales) {
  return languageOf(getCanonicalLocales(locales)[0] ?? defaultLocale());
}

/** Greek capitals have no accents. A diaeresis shows where an accent separated two vowels, and "ή" (or) keeps its own. */
function greekUpperCase(text) {
  return text
    .replace(/\p{sc=Greek}[\p{sc=Greek}\p{M}]*/gu, (word) => {
      const letters = word.normalize('NFD').toUpperCase();
      if (letters === 'Η\u0301') {
        return 'Ή';
      }
      const separated = letters.replace(/([ΑΕΗΙΟΥΩ]\u0301[ΙΥ])(?!\u0308)/g, '$1\u0308');
      return separated.replace(/[\u0300\u0301\u0304\u0306\u0313\u0314\u0342]/g, '').normalize();
    })
    .toUpperCase();
}

function installNumberMethods(intl) {
  const formatFor = cacheByArguments((locales, options) => new intl.NumberFormat(locales, options).format);
  for (const { prototype } of [Number, BigInt]) {
    const { valueOf: primitiveValue } = prototype;
    defineBuiltins(prototype, {
      toLocaleString(locales = undefined, options = undefined) {
        const value = primitiveValue.call(this);
        const isPlainEnglish = options === undefined && (locales === undefined ? defaultLocale() : locales) === 'en-US';
        return (isPlainEnglish && groupThousands(value)) || formatFor(locales, options)(value);
      },
    });
  }
}

/** Formats the most common case without loading the library. Returns undefined if the number needs rounding. */
function groupThousands(value) {
  const [, integer, fraction = ''] = /^(-?\d+)(\.\d{1,3})?$/.exec(value) ?? [];
  if (integer === undefined || Object.is(value, -0)) {
    return undefined;
  }
  return integer.replace(/\B(?=(\d{3})+$)/g, ',') + fraction;
}

function installDateMethods() {
  const { getTime } = Date.prototype;
  for (const name of ['toLocaleString', 'toLocaleDateString', 'toLocaleTimeString']) {
    const formatterFor = formatterFactory(name);
    defineBuiltins(Date.prototype, {
      [name](locales = undefined, options = undefined) {
        const time = getTime.call(this);
        return Number.isNaN(time) ? 'Invalid Date' : formatterFor(locales, options).format(time);
      },
    });
  }
}

/** QuickJS does not pass the arguments on to the elements. */
function installArrayMethods() {
  for (const prototype of [Array.prototype, Object.getPrototypeOf(Uint8Array.prototype)]) {
    defineBuiltins(prototype, {
      toLocaleString(locales = undefined, options = undefined) {
        return Array.from(this, (element) => `${element?.toLocaleString(locales, options) ?? ''}`).join();
      },
    });
  }
}
