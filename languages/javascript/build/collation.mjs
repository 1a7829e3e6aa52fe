// Builds the weight tables that runtime/intl/collation-format.js describes.
//
// No maintained npm package has CLDR's collation data, so the weights are recovered from the ICU of the Node.js that
// runs the build, whose version is pinned, by sorting characters with it.

import { ACCENT_STEP, COMMON_WEIGHT, encodeUnit } from '../runtime/intl/collation-format.js';

/** U+FFFF has the highest primary weight, so `text + HIGHEST` sorts after everything that starts with `text`. */
const HIGHEST = '\uffff';

/** The combining grapheme joiner has no weight, and keeps its neighbors from forming a contraction. */
const JOINER = '\u034f';

/** No character expands to more weights than U+FDFA, a whole Arabic phrase. */
const MAX_EXPANSION = 18;
const MAX_ACCENTS = 3;

/** Private-use characters stand for contractions in a table's `order`. */
const ROOT_PLACEHOLDERS = 0xf0000;
const LANGUAGE_PLACEHOLDERS = 0x100000;

/** The scripts that a language tailors or reorders, in addition to Latin. */
const SCRIPTS = {
  ar: ['Arabic'],
  bg: ['Cyrillic'],
  bn: ['Bengali'],
  el: ['Greek'],
  fa: ['Arabic'],
  he: ['Hebrew'],
  hi: ['Devanagari'],
  hr: ['Cyrillic'],
  ja: ['Hiragana', 'Katakana', 'Han'],
  ko: ['Hangul', 'Han'],
  ru: ['Cyrillic'],
  sr: ['Cyrillic'],
  ta: ['Tamil'],
  th: ['Thai'],
  uk: ['Cyrillic'],
  ur: ['Arabic'],
  zh: ['Han', 'Bopomofo'],
};

const VARIANTS = ['de-u-co-phonebk', 'sr-Latn', 'zh-Hant'];

/** Returns a map from `root`, `LOCALE` or `LOCALE-search` to its table, which is null if the root table applies. */
export function collationTables(languages) {
  const characters = allCharacters();
  const root = comparators('en', 'sort');
  const rootContractions = contractions(root, characters.filter(matcher(['Thai', 'Lao'], 'lL·')));
  const tables = new Map([['root', buildTable(root, [...characters, ...rootContractions], ROOT_PLACEHOLDERS)]]);

  const latin = characters.filter(matcher(['Latin'], '\u0300-\u036f'));
  for (const locale of Intl.Collator.supportedLocalesOf([...languages, ...VARIANTS])) {
    const scripts = SCRIPTS[locale.split('-')[0]] ?? [];
    const native = scripts.length > 0 ? characters.filter(matcher(scripts)) : [];
    const letters = [...new Set([...latin, ...native])];

    // Search tables of these languages would double the largest tables.
    const usages = scripts.includes('Han') ? ['sort'] : ['sort', 'search'];
    for (const usage of usages) {
      const compare = comparators(locale, usage);
      const units = [
        ...letters,
        ...contractions(compare, latin.filter(matcher([], 'A-Za-zžŽ'))),
        ...contractions(compare, native.filter(matcher([], '\u0600-\u06ff\u0900-\u0e7f\u3041-\u30ff'))),
      ];
      const table = sortsAlike(compare, root, units) ? null : buildTable(compare, units, LANGUAGE_PLACEHOLDERS);
      tables.set(usage === 'sort' ? locale : `${locale}-search`, table);
    }
  }
  return tables;
}

/** Lists the assigned characters of planes 0 and 1 that occur in NFC. Hangul syllables are decomposed at run time. */
function allCharacters() {
  const characters = [];
  for (let code = 0; code < 0x20000; code++) {
    const character = String.fromCodePoint(code);
    if (/[^\p{Cn}\p{Co}\p{Cs}\uac00-\ud7a3]/u.test(character) && character.normalize() === character) {
      characters.push(character);
    }
  }
  return characters;
}

/** Matches the letters and marks of `scripts`, and the characters of a regular expression class. */
function matcher(scripts, others = '') {
  const properties = scripts.map((script) => `\\p{sc=${script}}`).join('');
  const pattern = new RegExp(
    `(?=[\\p{L}\\p{M}])[${properties}]|[${others}${scripts.includes('Katakana') ? 'ー' : ''}]`,
    'u',
  );
  return (character) => pattern.test(character);
}

function comparators(locale, usage) {
  const create = (options) =>
    new Intl.Collator(locale, { usage, caseFirst: 'false', ignorePunctuation: false, ...options }).compare;
  return {
    primary: create({ sensitivity: 'base' }),
    secondary: create({ sensitivity: 'accent' }),
    tertiary: create({ sensitivity: 'variant' }),
    withoutPunctuation: create({ ignorePunctuation: true }),
  };
}

/** Finds the sequences of `letters` that do not sort like their parts, such as Czech "ch" and Hungarian "ddzs". */
function contractions(compare, letters) {
  const isContraction = (text) => {
    for (let split = 1; split < text.length; split++) {
      if (compare.tertiary(text, text.slice(0, split) + JOINER + text.slice(split)) === 0) {
        return false;
      }
    }
    return text.normalize() === text;
  };

  const found = new Set(letters.flatMap((first) => letters.map((second) => first + second).filter(isContraction)));
  for (const text of found) {
    if (/^[a-z]{2,3}$/i.test(text)) {
      const longer = letters.flatMap((letter) => [letter + text, text + letter]);
      longer.filter(isContraction).forEach((contraction) => found.add(contraction));
    }
  }
  return found;
}

function sortsAlike(compare, other, units) {
  const sorted = [...units].sort(compare.tertiary);
  const agree = (left, right) =>
    ['primary', 'secondary', 'tertiary'].every((level) => compare[level](left, right) === other[level](left, right));
  return sorted.every((unit, index) => index === 0 || agree(sorted[index - 1], unit));
}

function buildTable(compare, units, firstPlaceholder) {
  const sorted = [...units].sort(compare.tertiary);

  // An atom is the first unit with a primary weight. Every other unit is described as atoms and accents.
  const atoms = [];
  const accents = [];
  for (const unit of sorted) {
    if (compare.primary(unit, '') === 0) {
      if (compare.secondary(unit, accents.at(-1) ?? '') > 0) {
        accents.push(unit);
      }
    } else if (atoms.length === 0 || compare.primary(unit, atoms.at(-1) + HIGHEST) > 0) {
      atoms.push(unit);
    }
  }

  let placeholder = firstPlaceholder;
  const symbols = new Map(
    atoms.map((atom) => [atom, [...atom].length > 1 ? String.fromCodePoint(placeholder++) : atom]),
  );

  let records = '';
  let previous;
  for (const unit of sorted) {
    if (symbols.get(unit) === unit) {
      previous = { unit, primaries: [unit], secondaries: [COMMON_WEIGHT], tertiary: COMMON_WEIGHT };
      continue;
    }

    const weights = describe(unit, previous, { compare, atoms, accents });
    if (weights) {
      const primaries = weights.primaries.map((atom) => symbols.get(atom)).join('');
      records += encodeUnit(unit, primaries, weights.secondaries, weights.tertiary);
      previous = weights;
    }
  }

  const lastPunctuation = atoms.findLast((atom) => compare.withoutPunctuation(atom, '') === 0);
  const contracted = sorted.filter((unit) => [...unit].length > 1);
  return { order: [...symbols.values()].join(''), records, lastPunctuation, contractions: contracted };
}

/** Returns the weights of `unit`, which follows `previous`, or undefined if it has a weight outside the table. */
function describe(unit, previous, { compare, atoms, accents }) {
  if (previous && compare.secondary(previous.unit, unit) === 0) {
    const step = compare.tertiary(previous.unit, unit) === 0 ? 0 : 1;
    return { ...previous, unit, tertiary: previous.tertiary + step };
  }

  const samePrimaries = previous && compare.primary(previous.unit, unit) === 0;
  const primaries = samePrimaries ? previous.primaries : spell(unit, atoms, compare.primary, MAX_EXPANSION, join);
  if (compare.primary(join(primaries), unit) !== 0) {
    return undefined;
  }

  // The accents follow the first letter in "æ", and the last one in "ǆ".
  const withAccents = (marks, position) =>
    join([...primaries.slice(0, position), ...marks, ...primaries.slice(position)]);
  let position = Math.min(1, primaries.length);
  while (position < primaries.length && compare.secondary(withAccents([accents[0]], position), unit) > 0) {
    position++;
  }
  const marks = spell(unit, accents, compare.secondary, MAX_ACCENTS, (chosen) => withAccents(chosen, position));
  const spelling = withAccents(marks, position);
  const markWeights = marks.map((mark) => (accents.indexOf(mark) + 2) * ACCENT_STEP);

  // A weight that no combining mark has lies between those of two marks.
  const exact = compare.secondary(spelling, unit) === 0;
  if (!exact) {
    const below = markWeights[0] ?? ACCENT_STEP;
    const before = samePrimaries ? (previous.secondaries[position] ?? 0) : 0;
    markWeights.splice(0, MAX_ACCENTS, Math.max(below, before) + 1);
  }

  const secondaries = primaries.map(() => COMMON_WEIGHT);
  secondaries.splice(position, 0, ...markWeights);
  const tertiary = COMMON_WEIGHT + (exact && compare.tertiary(spelling, unit) !== 0 ? 1 : 0);
  return { unit, primaries, secondaries, tertiary };
}

/** Returns the greatest sequence of `alphabet`, which is sorted, whose text does not sort after `unit`. */
function spell(unit, alphabet, compare, maxLength, toText) {
  const chosen = [];
  while (chosen.length < maxLength && compare(toText(chosen), unit) < 0) {
    let low = 0;
    let high = alphabet.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (compare(toText([...chosen, alphabet[middle]]), unit) <= 0) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    if (low === 0) {
      break;
    }
    chosen.push(alphabet[low - 1]);
  }
  return chosen;
}

function join(units) {
  return units.join(JOINER);
}
