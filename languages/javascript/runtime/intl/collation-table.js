// The collation weights of one language. Its table covers Latin and its own scripts, and the root table the rest.

import { BoundedCache } from './cache.js';
import { COMMON_WEIGHT, decodeUnit } from './collation-format.js';
import { loadJson } from './data.js';

// Primary weights ascend from symbols and digits through these ranges.
const LANGUAGE_LETTERS = 0x20000;
const OTHER_LETTERS = 0x40000;
const UNLISTED_CHARACTERS = 0x60000;

/** Bounds the memory for text with many distinct characters. An evicted unit is looked up again. */
const MAX_CACHED_UNITS = 8192;

export class CollationTable {
  #root = loadJson('Collator/root');
  #firstLetter = this.#root.order.indexOf('a');
  #digits = [...'0123456789'].map((digit) => this.#root.order.indexOf(digit));
  #tailoring;
  #units = new BoundedCache(MAX_CACHED_UNITS);
  #contractions;

  lastPunctuation = this.#root.order.indexOf(this.#root.lastPunctuation);
  zero = this.#digits[0];

  constructor(name) {
    this.#tailoring = loadJson(`Collator/${name}`);
    const contractions = [...this.#root.contractions, ...(this.#tailoring?.contractions ?? [])];
    this.#contractions = new Set(contractions);

    /** The characters that can continue a contraction. */
    this.continuations = new Set(contractions.flatMap((contraction) => [...contraction.slice(1)]));
  }

  /** Returns the unit of `text`, which is in NFC, that starts at `index`. */
  unitAt(text, index) {
    if (this.continuations.has(text[index + 1])) {
      for (let length = 4; length > 1; length--) {
        const candidate = text.slice(index, index + length);
        if (this.#contractions.has(candidate)) {
          return candidate;
        }
      }
    }
    return text.codePointAt(index) > 0xffff ? text.slice(index, index + 2) : text[index];
  }

  /**
   * Returns `{ primaries, key, secondaries, tertiary, upper, digit }`. `key` is the encoded primary weights, and
   * `secondaries` is a string with one weight per code unit.
   */
  weights(unit) {
    const cached = this.#units.get(unit);
    if (cached) {
      return cached;
    }

    const weights = this.#lookUp(unit);
    weights.key = weights.primaries.map(encodePrimary).join('');
    weights.upper = unit !== unit.toLowerCase();
    weights.digit = /\p{Nd}/u.test(unit) ? this.#digits.indexOf(weights.primaries[0]) : undefined;
    return this.#units.set(unit, weights);
  }

  #lookUp(unit) {
    const common = String.fromCharCode(COMMON_WEIGHT);

    if (unit >= '\uac00' && unit <= '\ud7a3') {
      const primaries = [...unit.normalize('NFD')].flatMap((jamo) => this.weights(jamo).primaries);
      return { primaries, secondaries: common.repeat(primaries.length), tertiary: COMMON_WEIGHT };
    }

    const record = unit.isWellFormed() && (this.#decodeTailored(unit) ?? decodeUnit(this.#root, unit));
    if (!record) {
      const primaries = [UNLISTED_CHARACTERS + unit.codePointAt(0)];
      return { primaries, secondaries: common, tertiary: COMMON_WEIGHT };
    }
    return { ...record, primaries: [...record.primaries].map((character) => this.#primary(character)) };
  }

  #decodeTailored(unit) {
    return this.#tailoring ? decodeUnit(this.#tailoring, unit) : undefined;
  }

  #primary(character) {
    const tailored = this.#decodeTailored(character);
    if (tailored?.primaries) {
      return LANGUAGE_LETTERS + this.#tailoring.order.indexOf([...tailored.primaries][0]);
    }

    const index = this.#root.order.indexOf(character);
    return index < this.#firstLetter ? index : OTHER_LETTERS + index;
  }
}

/** Encodes a weight as two code units, of which the first is greater than the separator of a sort key's levels. */
export function encodePrimary(weight) {
  return String.fromCharCode((weight >>> 15) + 1, weight & 0x7fff);
}
