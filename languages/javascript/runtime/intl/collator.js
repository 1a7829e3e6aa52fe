// Intl.Collator: the Unicode Collation Algorithm (UTS #10) with the weights of collation-table.js.

import { hasAsset } from '../assets.js';
import { unsupported } from '../errors.js';
import { BoundedCache, cacheByArguments } from './cache.js';
import { COMMON_WEIGHT } from './collation-format.js';
import { CollationTable, encodePrimary } from './collation-table.js';
import { languageOf, localeWithKeywords, resolveLocale, supportedLocales } from './locales.js';
import { booleanOption, intlConstructor, stringOption, toOptions } from './objects.js';

// The classes of characters that are compared without sort keys are their primary weights plus one.
const END = 0;
/** The character has no primary weight or several, or the options change it. */
const SPECIAL = -1;
/** The character can change the weights of the preceding one. */
const JOINS = -2;

/** Covers Latin, Greek and Cyrillic. */
const MAX_CLASSIFIED_CODE = 0x530;

/** A sort compares each string many times, so the most recent collation retains keys, in about 2 MB at most. */
const MAX_CACHED_KEYS = 2048;
const MAX_CACHED_LENGTH = 100;

/** Added to a tertiary weight to sort one case after the other. */
const SECOND_CASE = 0x1000;

const tables = new Map();
let sortKeys = {};

/** Returns `{ compare, resolved }`. */
export const collationFor = cacheByArguments((locales, rawOptions) => {
  const request = resolveLocale(locales);
  const { keywords, dataLocale } = request;
  const language = languageOf(dataLocale);

  const options = toOptions(rawOptions);
  const usage = stringOption(options, 'usage', ['sort', 'search']) ?? 'sort';
  const collation = stringOption(options, 'collation') ?? keywords.co ?? 'default';
  const numeric = booleanOption(options, 'numeric') ?? keywords.kn === 'true';
  const requestedCase = stringOption(options, 'caseFirst', ['upper', 'lower', 'false']) ?? keywords.kf;
  const caseFirst = requestedCase ?? (language === 'da' ? 'upper' : 'false');
  const sensitivity = stringOption(options, 'sensitivity', ['base', 'accent', 'case', 'variant']) ?? 'variant';
  const ignorePunctuation = booleanOption(options, 'ignorePunctuation') ?? language === 'th';

  const locale = localeWithKeywords(request, { co: collation, kf: caseFirst, kn: `${numeric}` });
  const resolved = { locale, usage, sensitivity, ignorePunctuation, collation, numeric, caseFirst };
  const table = tableFor(dataLocale, resolved);
  return { resolved, compare: comparator(table, { ...resolved, backwardAccents: dataLocale === 'fr-CA' }) };
});

class CollatorObject {
  #collation;
  #compare;

  constructor(locales, options) {
    this.#collation = collationFor(locales, options);
  }

  get compare() {
    const { compare } = this.#collation;
    this.#compare ??= (left, right) => compare(`${left}`, `${right}`);
    return this.#compare;
  }

  resolvedOptions() {
    return { ...this.#collation.resolved };
  }
}

export const Collator = intlConstructor('Collator', CollatorObject.prototype, {
  construct: (locales, options, newTarget) => Reflect.construct(CollatorObject, [locales, options], newTarget),
  supportedLocalesOf: (locales) => supportedLocales(locales),
});

function tableFor(dataLocale, { usage, collation }) {
  let name = /^(sr-Latn|zh-Hant)/.exec(dataLocale)?.[0] ?? languageOf(dataLocale);
  if (collation !== 'default' && !(name === 'zh' && collation === 'pinyin')) {
    name += `-u-co-${collation}`;
  }
  if (usage === 'search') {
    name += '-search';
  }

  if (!tables.has(name)) {
    if (!hasAsset(`intl/Collator/${name}.json`)) {
      throw unsupported(`Intl.Collator for ${dataLocale} with usage "${usage}" and collation "${collation}"`);
    }
    tables.set(name, new CollationTable(name));
  }
  return tables.get(name);
}

function comparator(table, options) {
  const classes = [];
  const classify = (code) => {
    classes[code] = characterClass(String.fromCharCode(code), table, options);
    return classes[code];
  };
  const classAt = (text, index) => {
    if (index >= text.length) {
      return END;
    }
    const code = text.charCodeAt(index);
    return code < MAX_CLASSIFIED_CODE ? (classes[code] ?? classify(code)) : JOINS;
  };

  return (left, right) => {
    if (left === right) {
      return 0;
    }

    // Most comparisons end at the first differing letter, and need no sort keys.
    let index = 0;
    while (left.charCodeAt(index) === right.charCodeAt(index)) {
      index++;
    }
    for (; ; index++) {
      const leftClass = classAt(left, index);
      const rightClass = classAt(right, index);
      if (leftClass < END || rightClass < END || (leftClass === END && rightClass === END)) {
        break;
      }
      if (leftClass !== rightClass) {
        if (classAt(left, index + 1) === JOINS || classAt(right, index + 1) === JOINS) {
          break;
        }
        return leftClass < rightClass ? -1 : 1;
      }
    }

    const leftKey = cachedSortKey(left, table, options);
    const rightKey = cachedSortKey(right, table, options);
    if (leftKey === rightKey) {
      return 0;
    }
    return leftKey < rightKey ? -1 : 1;
  };
}

function characterClass(character, table, options) {
  if (table.continuations.has(character) || /\p{M}/u.test(character) || character.normalize() !== character) {
    return JOINS;
  }

  const { primaries, digit } = table.weights(character);
  const isSpecial =
    primaries.length !== 1 ||
    (options.numeric && digit !== undefined) ||
    (options.ignorePunctuation && primaries[0] <= table.lastPunctuation);
  return isSpecial ? SPECIAL : primaries[0] + 1;
}

function cachedSortKey(text, table, options) {
  if (text.length > MAX_CACHED_LENGTH) {
    return sortKey(text, table, options);
  }
  if (sortKeys.options !== options) {
    sortKeys = { options, cache: new BoundedCache(MAX_CACHED_KEYS) };
  }
  return sortKeys.cache.get(text) ?? sortKeys.cache.set(text, sortKey(text, table, options));
}

/** Returns a string whose code unit order is the collation order. */
function sortKey(input, table, { sensitivity, numeric, caseFirst, ignorePunctuation, backwardAccents }) {
  const text = input.normalize();
  const common = String.fromCharCode(COMMON_WEIGHT);
  let primaries = '';
  let secondaries = '';
  let cases = '';
  let tertiaries = '';
  let digits = '';

  // A number sorts by its length and then by its digits, at the position of the digit zero.
  const endNumber = () => {
    const significant = digits.replace(/^0+/, '');
    primaries += encodePrimary(table.zero) + encodePrimary(significant.length) + significant;
    secondaries += common;
    cases += caseFirst === 'upper' ? '2' : '1';
    tertiaries += common;
    digits = '';
  };

  let inPunctuation = false;
  for (let index = 0; index < text.length;) {
    const unit = table.unitAt(text, index);
    const weights = table.weights(unit);
    index += unit.length;

    if (numeric && weights.digit !== undefined) {
      digits += weights.digit;
      continue;
    }
    if (digits) {
      endNumber();
    }

    const count = weights.primaries.length;
    if (ignorePunctuation && count > 0) {
      inPunctuation = weights.primaries[0] <= table.lastPunctuation;
    }
    if (inPunctuation || weights.secondaries === '') {
      continue;
    }

    const isSecondCase = weights.upper !== (caseFirst === 'upper');
    const caseWeight = caseFirst !== 'false' && isSecondCase ? SECOND_CASE : 0;
    primaries += weights.key;
    secondaries += weights.secondaries;
    cases += (isSecondCase ? '2' : '1').repeat(count);
    tertiaries += String.fromCharCode(weights.tertiary + caseWeight).repeat(count);
  }
  if (digits) {
    endNumber();
  }

  if (backwardAccents) {
    secondaries = secondaries.split('').reverse().join('');
  }
  switch (sensitivity) {
    case 'base':
      return primaries;
    case 'accent':
      return `${primaries}\0${secondaries}`;
    case 'case':
      return `${primaries}\0${cases}`;
    default:
      return `${primaries}\0${secondaries}\0${tertiaries}`;
  }
}
