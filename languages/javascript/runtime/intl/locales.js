// Locale negotiation. Invariant: a request for a real language without data throws, and never gets another language.

import { hasAsset } from '../assets.js';
import { BoundedCache } from './cache.js';
import { loadJson, loadScript } from './data.js';

/** Tags often come from `Accept-Language`. */
const MAX_CACHED_TAGS = 256;

const canonicalTags = new BoundedCache(MAX_CACHED_TAGS);
let environmentLocale;

export function getCanonicalLocales(locales) {
  if (locales === undefined) {
    return [];
  }
  if (locales === null) {
    throw new TypeError('Incorrect locale information provided');
  }

  const isSingle = typeof locales === 'string' || locales[Symbol.toStringTag] === 'Intl.Locale';
  const tags = new Set();
  Array.prototype.forEach.call(isSingle ? [locales] : locales, (locale) => {
    if (typeof locale !== 'string' && Object(locale) !== locale) {
      throw new TypeError('Language ID should be string or object.');
    }
    tags.add(canonicalize(`${locale}`));
  });
  return [...tags];
}

function canonicalize(tag) {
  // Common tags are already canonical, and need not load the library's tables.
  if (findLocale(tag)?.locale === tag || tag === 'default') {
    return tag;
  }
  return canonicalTags.get(tag) ?? canonicalTags.set(tag, new (loadScript('Locale'))(tag).toString());
}

/** Returns the locale that ICU takes from the environment. Like ICU, it reads the environment once. */
export function defaultLocale() {
  if (environmentLocale === undefined) {
    const { LC_ALL, LC_MESSAGES, LANG } = globalThis.process.env;
    const name = /^[a-z]{2,3}(_[A-Z]{2})?(?=$|[.@])/.exec(LC_ALL || LC_MESSAGES || LANG || '');
    environmentLocale = name ? name[0].replace('_', '-') : 'en-US';
  }
  return environmentLocale;
}

/**
 * Selects the first requested locale that `find` has data for. Returns `{ locale, dataLocale, extension, keywords }`:
 * the matching part of the tag, the name of its data, and its `-u-` extension as text and as an object.
 */
export function resolveLocale(locales, find = findLocale) {
  const requested = getCanonicalLocales(locales);
  for (const tag of requested) {
    const match = find(tag);
    if (match) {
      return { ...match, ...unicodeExtension(tag) };
    }
  }

  // As in Node.js, tags that CLDR does not know, such as "default", select the default locale.
  const { omitted } = loadJson('locales');
  for (const tag of [...requested, defaultLocale()]) {
    if (omitted.includes(languageOf(tag))) {
      throw new RangeError(`Intl has no data for the locale ${tag} in this runtime`);
    }
  }
  return { ...(find(defaultLocale()) ?? find('en-US')), extension: '', keywords: {} };
}

export function supportedLocales(locales, find = findLocale) {
  return getCanonicalLocales(locales).filter((tag) => find(tag));
}

export function findLocale(tag) {
  const { supported } = loadJson('locales');
  for (let locale = tag; locale; locale = truncate(locale)) {
    if (Object.hasOwn(supported, locale)) {
      return { locale, dataLocale: supported[locale] };
    }
  }
  return undefined;
}

/** Plural rules exist for more languages than the other data. */
export function findPluralLocale(tag) {
  const { dataLocale } = findLocale(tag) ?? {};
  for (let locale = dataLocale ?? tag; locale; locale = truncate(locale)) {
    if (locale !== 'und' && hasAsset(`intl/PluralRules/${locale}.js`)) {
      return { locale, dataLocale: locale };
    }
  }
  return undefined;
}

/** Appends those `keywords` of the request that are in effect, as `resolvedOptions().locale` reports them. */
export function localeWithKeywords({ locale, keywords }, effective) {
  const keys = Object.keys(effective).filter((key) => keywords[key] !== undefined && keywords[key] === effective[key]);
  const subtags = keys.map((key) => (keywords[key] === 'true' ? key : `${key}-${keywords[key]}`));
  return subtags.length > 0 ? `${locale}-u-${subtags.join('-')}` : locale;
}

export function languageOf(tag) {
  return tag.split('-', 1)[0];
}

function truncate(tag) {
  return tag.slice(0, Math.max(tag.lastIndexOf('-'), 0));
}

function unicodeExtension(tag) {
  const extension = /-u(-\w{2,8})+/.exec(tag.split('-x-', 1)[0])?.[0] ?? '';
  const keywords = {};
  if (extension) {
    for (const [, key, value] of extension.matchAll(/-(\w\w)\b((?:-\w{3,8})*)/g)) {
      keywords[key] = value.slice(1) || 'true';
    }
  }
  return { extension, keywords };
}
