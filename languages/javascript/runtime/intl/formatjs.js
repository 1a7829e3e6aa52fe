// Adapts FormatJS's constructors, which expect their data to be registered in advance and otherwise fall back to the
// default locale. The adapter negotiates the locale, registers its data, and passes on exactly that locale.

import { unsupported } from '../errors.js';
import { loadLocaleData, loadScript } from './data.js';
import { findLocale, findPluralLocale, resolveLocale, supportedLocales } from './locales.js';
import { defineBuiltins, intlConstructor } from './objects.js';

/** FormatJS finds these as data properties of `Intl`, so they must be loaded first. */
const DEPENDENCIES = {
  DurationFormat: ['ListFormat', 'NumberFormat'],
  RelativeTimeFormat: ['NumberFormat', 'PluralRules'],
};

/** These scripts have no spaces between words. ICU splits them with dictionaries, which FormatJS lacks. */
const DICTIONARY_SCRIPTS = String.raw`[\p{sc=Han}\p{sc=Hira}\p{sc=Kana}\p{sc=Thai}\p{sc=Lao}\p{sc=Khmer}\p{sc=Mymr}]`;

export function loadConstructor(name, intl) {
  for (const dependency of DEPENDENCIES[name] ?? []) {
    Reflect.get(intl, dependency);
  }

  const Implementation = loadScript(name);
  const find = name === 'PluralRules' ? findPluralLocale : findLocale;
  const registered = new Set();

  if (name === 'Segmenter') {
    rejectDictionaryWords(Implementation.prototype);
  }

  return intlConstructor(name, Implementation.prototype, {
    construct(locales, options, newTarget) {
      const { locale, dataLocale, extension } = resolveLocale(locales, find);
      if (!registered.has(locale)) {
        register(name, Implementation, locale, dataLocale);
        registered.add(locale);
      }
      return Reflect.construct(Implementation, [locale + extension, options], newTarget);
    },
    supportedLocalesOf: (locales) => supportedLocales(locales, find),
  });
}

function register(name, Implementation, locale, dataLocale) {
  switch (name) {
    case 'DurationFormat':
      Implementation.localeData[locale] ??= Implementation.localeData[dataLocale];
      Implementation.availableLocales.add(locale);
      break;
    case 'Segmenter':
      Implementation.availableLocales.add(locale);
      break;
    case 'PluralRules':
      Implementation.__addLocaleData(loadScript(`PluralRules/${dataLocale}`));
      break;
    default:
      Implementation.__addLocaleData({ locale, data: loadLocaleData(name, dataLocale) });
  }
}

function rejectDictionaryWords(prototype) {
  const { segment } = prototype;
  const needsDictionary = new RegExp(`${DICTIONARY_SCRIPTS}{2}`, 'u');
  defineBuiltins(prototype, {
    segment(input) {
      const text = `${input}`;
      if (this.resolvedOptions().granularity === 'word' && needsDictionary.test(text)) {
        throw unsupported('Intl.Segmenter for words in Chinese, Japanese, Thai, Lao, Khmer and Burmese text');
      }
      return segment.call(this, text);
    },
  });
}
