// Finds a locale's pattern, such as "MMM d, y", for a skeleton, such as "yMMMd", as UTS #35 specifies in "Matching
// Skeletons". Where it leaves a choice, the result is ICU's.
//
// A pattern is an array of strings, which are literal, and fields `{ symbol, length }`.

import { unsupported } from '../errors.js';

// Field kinds, from the most to the least significant.
const [ERA, YEAR, MONTH, WEEKDAY, DAY, PERIOD, HOUR, MINUTE, SECOND, FRACTION, ZONE] = Array(11).keys();
const DATE_KINDS = [ERA, YEAR, MONTH, WEEKDAY, DAY];
const TIME_KINDS = [PERIOD, HOUR, MINUTE, SECOND, FRACTION, ZONE];

/** For each kind: its symbols, its key in `appendItems`, and its key in `fieldNames`. */
const KINDS = [
  { symbols: 'G', item: 'Era', name: 'era' },
  { symbols: 'yY', item: 'Year', name: 'year' },
  { symbols: 'ML', item: 'Month', name: 'month' },
  { symbols: 'Eec', item: 'Day-Of-Week', name: 'weekday' },
  { symbols: 'd', item: 'Day', name: 'day' },
  { symbols: 'abB' },
  { symbols: 'hKHk', item: 'Hour', name: 'hour' },
  { symbols: 'm', item: 'Minute', name: 'minute' },
  { symbols: 's', item: 'Second', name: 'second' },
  { symbols: 'S' },
  { symbols: 'zOv', item: 'Timezone', name: 'zone' },
];

/** How far a symbol is from the first one of its kind. */
const SYMBOL_DISTANCES = { Y: 16, L: 16, e: 16, c: 32, b: 16, B: 48, K: 16, H: 160, k: 176, O: 16, v: 32 };
const MISSING_FIELD_DISTANCE = 0x1000;
const EXTRA_FIELD_DISTANCE = 0x10000;

const candidatesByData = new WeakMap();

export function parsePattern(text) {
  const pattern = [];
  for (const [token, symbol] of text.matchAll(/([a-zA-Z])\1*|(?:'[^']*'|[^a-zA-Z'])+/g)) {
    pattern.push(symbol ? { symbol, length: token.length } : token.replace(/'('?)/g, '$1'));
  }
  return pattern;
}

/** Substitutes patterns for `{0}`, `{1}` and so on. */
export function combinePatterns(template, ...patterns) {
  const pieces = template.split(/\{(\d)\}/);
  return pieces.flatMap((piece, index) => (index % 2 === 1 ? patterns[piece] : parsePattern(piece)));
}

export function bestPattern(data, skeleton, decimalSeparator) {
  const request = toFields(parsePattern(skeleton));
  if (request[MINUTE] && request[FRACTION]) {
    request[SECOND] ??= describeField({ symbol: 's', length: 1 });
  }
  const requestedKinds = (kinds) => kinds.filter((kind) => request[kind]);

  const match = bestMatch(data, request, requestedKinds([...DATE_KINDS, ...TIME_KINDS]));
  if (match.distance < MISSING_FIELD_DISTANCE) {
    return adjustFields(match.candidate, request);
  }

  const date = appendFields(data, request, requestedKinds(DATE_KINDS), decimalSeparator);
  const time = appendFields(data, request, requestedKinds(TIME_KINDS), decimalSeparator);
  if (date.length === 0 || time.length === 0) {
    return [...date, ...time];
  }

  let style = 'short';
  if (request[MONTH]?.length === 4) {
    style = request[WEEKDAY] ? 'full' : 'long';
  } else if (request[MONTH]?.length === 3) {
    style = 'medium';
  }
  return combinePatterns(data.dateTimeFormats[style], time, date);
}

/** Builds a pattern for `kinds` from the best match, by appending the fields that it lacks. */
function appendFields(data, request, kinds, decimalSeparator) {
  let pattern = [];
  let remaining = kinds;
  while (remaining.length > 0) {
    const { candidate } = bestMatch(data, request, remaining);
    let piece = adjustFields(candidate, request);
    const found = remaining.filter((kind) => candidate.fields[kind]);
    remaining = remaining.filter((kind) => !candidate.fields[kind]);

    if (found.includes(SECOND) && remaining.includes(FRACTION)) {
      piece = piece.flatMap((part) => (part.symbol === 's' ? [part, decimalSeparator, request[FRACTION]] : [part]));
      remaining = remaining.filter((kind) => kind !== FRACTION);
    }

    const { item, name } = KINDS[found.at(-1)];
    if (pattern.length === 0) {
      pattern = piece;
    } else if (item) {
      pattern = combinePatterns(data.appendItems[item], pattern, piece, [data.fieldNames[name]]);
    } else {
      throw unsupported('Intl.DateTimeFormat with dayPeriod but no hour, or fractionalSecondDigits but no second');
    }
  }
  return pattern;
}

function bestMatch(data, request, kinds) {
  const wanted = KINDS.map((_, kind) => (kinds.includes(kind) ? request[kind].rank : 0));
  let best = { distance: Infinity };
  for (const candidate of candidatesOf(data)) {
    let distance = 0;
    let missing = 0;
    for (let kind = 0; kind < wanted.length && distance <= best.distance; kind++) {
      const offered = candidate.fields[kind]?.rank ?? 0;
      if (offered === wanted[kind]) {
        continue;
      }
      if (wanted[kind] === 0) {
        distance += EXTRA_FIELD_DISTANCE;
      } else if (offered === 0) {
        distance += MISSING_FIELD_DISTANCE;
        missing |= 1 << kind;
      } else {
        distance += Math.abs(offered - wanted[kind]);
      }
    }
    if (distance < best.distance || (distance === best.distance && missing > best.missing)) {
      best = { candidate, distance, missing };
    }
  }
  return best;
}

/** Gives the fields of a candidate's pattern the requested lengths, unless the locale chose another on purpose. */
function adjustFields(candidate, request) {
  return parsePattern(candidate.pattern).map((part) => {
    const field = part.symbol && describeField(part);
    const requested = field && request[field.kind];
    if (!requested) {
      return part;
    }

    const { kind } = field;
    const declared = candidate.hasSkeleton && candidate.fields[kind];
    const requestedLength = kind === WEEKDAY ? Math.max(requested.length, 3) : requested.length;
    const keepsLength =
      kind === MINUTE ||
      kind === SECOND ||
      (declared && (declared.length === requestedLength || declared.rank > 0 !== field.rank > 0));
    const keepsSymbol = [YEAR, MONTH, WEEKDAY, HOUR].includes(kind);
    return {
      symbol: keepsSymbol ? part.symbol : requested.symbol,
      length: keepsLength ? part.length : requestedLength,
    };
  });
}

/** Lists single fields, the patterns of the date and time styles, and the locale's available formats. */
function candidatesOf(data) {
  if (candidatesByData.has(data)) {
    return candidatesByData.get(data);
  }

  const bySkeleton = new Map();
  const bases = new Set();
  const add = (skeleton, pattern, hasSkeleton) => {
    const fields = toFields(parsePattern(skeleton));
    const explicit = fields.filter((field) => !field.implied);
    const key = explicit.map(({ symbol, length }) => symbol.repeat(length)).join('');
    const base = explicit.map(({ symbol, rank }) => symbol + Math.min(rank, 0)).join('');
    if (hasSkeleton || !bases.has(base)) {
      bases.add(base);
      bySkeleton.set(key, { initial: key[0], fields, pattern, hasSkeleton });
    }
  };

  for (const pattern of [...'GyMEdaHmsSv', ...stylePatterns(data.timeFormats), ...stylePatterns(data.dateFormats)]) {
    add(pattern, pattern, false);
  }
  for (const skeleton of Object.keys(data.availableFormats).sort()) {
    add(skeleton, data.availableFormats[skeleton], true);
  }

  // The first of several equally good candidates wins.
  const candidates = [...bySkeleton.values()].sort((a, b) => a.initial.charCodeAt(0) - b.initial.charCodeAt(0));
  candidatesByData.set(data, candidates);
  return candidates;
}

function stylePatterns(formats) {
  return [formats.full, formats.long, formats.medium, formats.short];
}

/** Returns a sparse array of a pattern's fields, indexed by kind. */
function toFields(pattern) {
  const fields = [];
  for (const part of pattern) {
    if (part.symbol) {
      const field = describeField(part);
      fields[field.kind] = field;
    }
  }

  // Only a 12-hour clock has a day period.
  const hour = fields[HOUR]?.symbol;
  if (hour === 'h' || hour === 'K') {
    fields[PERIOD] ??= { ...describeField({ symbol: 'a', length: 1 }), implied: true };
  } else if (hour) {
    delete fields[PERIOD];
  }
  return fields;
}

/** Adds the field's kind and rank. Similar fields have close ranks: positive for numbers and negative for names. */
function describeField({ symbol, length }) {
  const kind = KINDS.findIndex(({ symbols }) => symbols.includes(symbol));
  const distance = SYMBOL_DISTANCES[symbol] ?? 0;
  const isNumeric = 'yYdhKHkmsS'.includes(symbol) || (kind === MONTH && length < 3);
  const nameRank = { 4: 0x104, 5: 0x101 }[length] ?? 0x103;
  return { symbol, length, kind, rank: isNumeric ? 0x100 + distance + length : -nameRank - distance };
}
