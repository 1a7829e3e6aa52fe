// Intl.Collator: the Unicode Collation Algorithm (UTS #10) with the weights of collation-table.js.

import { hasAsset } from '../assets.js';
import { unsupported } from '../errors.js';
import { cacheByArguments } from './cache.js';
import { COMMON_WEIGHT } from './collation-format.js';
import { CollationTable, encodePrimary } from './collation-table.js';
import { languageOf, localeWithKeywords, resolveLocale, supportedLocales } from './locales.js';
import { booleanOption, intlConstructor, stringOption, toOptions } from './objects.js';

/** Characters below this one, the first combining mark, are never changed by normalization. */
const FIRST_MARK = 0x300;

/** Added to a tertiary weight to sort one case after the other. */
const SECOND_CASE = 0x1000;

const tables = new Map();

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
  // The primary weights of Latin characters that have exactly one in every context, and 0 for the others.
  const simple = [];
  const simplePrimary = (code) => {
    const character = String.fromCharCode(code);
    const { primaries } = table.weights(character);
    const isSpecial =
      primaries.length !== 1 ||
      (options.numeric && isDigit(character)) ||
      (options.ignorePunctuation && primaries[0] <= table.lastPunctuation);
    simple[code] = isSpecial ? 0 : primaries[0];
    return simple[code];
  };
  const primaryAt = (text, index) => {
    const code = text.charCodeAt(index);
    const isPlain = code < FIRST_MARK && !(text.charCodeAt(index + 1) >= FIRST_MARK);
    if (!isPlain || (table.continuations.has(text[index + 1]) && table.unitAt(text, index).length > 1)) {
      return 0;
    }
    return simple[code] ?? simplePrimary(code);
  };

  return (left, right) => {
    if (left === right) {
      return 0;
    }

    // Most comparisons end at the first differing letter, and need no sort keys.
    const start = commonPrefixLength(left, right, table, options);
    const length = Math.min(left.length, right.length);
    for (let index = start; index < length; index++) {
      const leftPrimary = primaryAt(left, index);
      const rightPrimary = primaryAt(right, index);
      if (leftPrimary === 0 || rightPrimary === 0) {
        break;
      }
      if (leftPrimary !== rightPrimary) {
        return leftPrimary < rightPrimary ? -1 : 1;
      }
    }

    const leftKey = sortKey(left.slice(start), table, options);
    const rightKey = sortKey(right.slice(start), table, options);
    if (leftKey === rightKey) {
      return 0;
    }
    return leftKey < rightKey ? -1 : 1;
  };
}

/** Returns how many leading characters are equal and cannot affect the weights of the rest. */
function commonPrefixLength(left, right, table, options) {
  if (options.backwardAccents) {
    return 0;
  }

  let length = 0;
  while (left.charCodeAt(length) === right.charCodeAt(length)) {
    length++;
  }

  const continuesUnit = (character) =>
    character >= '\u0300' || table.continuations.has(character) || (options.numeric && isDigit(character));
  while (length > 0 && (continuesUnit(left[length]) || continuesUnit(right[length]))) {
    length--;
  }
  return length;
}

function isDigit(character) {
  return character >= '0' && character <= '9';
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
  for (let index = 0; index < text.length; ) {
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
