// Intl.DateTimeFormat for the Gregorian calendar, on CLDR's data.
//
// FormatJS's implementation is not used. In QuickJS it takes most of a second and 10 MB to prepare one locale, and
// it selects other patterns than ICU for about one in ten common formats, including the default Korean date.

import { unsupported } from '../errors.js';
import { cacheByArguments } from './cache.js';
import { loadJson, loadLocaleData } from './data.js';
import { fieldFormatter, integerFormatter } from './date-fields.js';
import { bestPattern, combinePatterns, parsePattern } from './date-patterns.js';
import { localeWithKeywords, resolveLocale, supportedLocales } from './locales.js';
import { booleanOption, intlConstructor, stringOption, toOptions } from './objects.js';
import { defaultTimeZone, findTimeZone, zoneRuleAt } from './time-zones.js';

const HOUR_SYMBOLS = { h11: 'K', h12: 'h', h23: 'H', h24: 'k' };
const STYLES = ['full', 'long', 'medium', 'short'];
const MAX_TIME = 8.64e15;

/** The skeleton for each value of each option, in the order of `resolvedOptions()`. `j` stands for the hour symbol. */
const COMPONENTS = {
  weekday: { narrow: 'EEEEE', short: 'E', long: 'EEEE' },
  era: { narrow: 'GGGGG', short: 'G', long: 'GGGG' },
  year: { numeric: 'y', '2-digit': 'yy' },
  month: { numeric: 'M', '2-digit': 'MM', narrow: 'MMMMM', short: 'MMM', long: 'MMMM' },
  day: { numeric: 'd', '2-digit': 'dd' },
  dayPeriod: { narrow: 'BBBBB', short: 'B', long: 'BBBB' },
  hour: { numeric: 'j', '2-digit': 'jj' },
  minute: { numeric: 'm', '2-digit': 'mm' },
  second: { numeric: 's', '2-digit': 'ss' },
  fractionalSecondDigits: { 1: 'S', 2: 'SS', 3: 'SSS' },
  timeZoneName: {
    short: 'z',
    long: 'zzzz',
    shortOffset: 'O',
    longOffset: 'OOOO',
    shortGeneric: 'v',
    longGeneric: 'vvvv',
  },
};
const DATE_COMPONENTS = ['weekday', 'year', 'month', 'day'];
const TIME_COMPONENTS = ['dayPeriod', 'hour', 'minute', 'second', 'fractionalSecondDigits'];

/** For each entry point: the components of which one must be present, and those that are otherwise added. */
const DEFAULTS = {
  DateTimeFormat: { required: [...DATE_COMPONENTS, ...TIME_COMPONENTS], added: ['year', 'month', 'day'] },
  toLocaleString: {
    required: [...DATE_COMPONENTS, ...TIME_COMPONENTS],
    added: ['year', 'month', 'day', 'hour', 'minute', 'second'],
  },
  toLocaleDateString: { required: DATE_COMPONENTS, added: ['year', 'month', 'day'], rejected: 'timeStyle' },
  toLocaleTimeString: { required: TIME_COMPONENTS, added: ['hour', 'minute', 'second'], rejected: 'dateStyle' },
};

/** Returns a function from `(locales, options)` to a Formatter, with the defaults of an entry point. */
export function formatterFactory(entryPoint) {
  const create = (locales, options) => new Formatter(locales, options, DEFAULTS[entryPoint]);
  let cached;
  let cachedZone;
  return (locales, options) => {
    // Applications can assign to process.env.TZ.
    const zone = defaultTimeZone();
    if (zone !== cachedZone) {
      cachedZone = zone;
      cached = cacheByArguments(create);
    }
    return cached(locales, options);
  };
}

const formatterFor = formatterFactory('DateTimeFormat');

class DateTimeFormatObject {
  #formatter;
  #format;

  constructor(locales, options) {
    this.#formatter = formatterFor(locales, options);
  }

  get format() {
    this.#format ??= (date) => this.#formatter.format(toTime(date));
    return this.#format;
  }

  formatToParts(date) {
    return this.#formatter.formatToParts(toTime(date));
  }

  formatRange() {
    throw unsupported('Intl.DateTimeFormat.prototype.formatRange');
  }

  formatRangeToParts() {
    throw unsupported('Intl.DateTimeFormat.prototype.formatRangeToParts');
  }

  resolvedOptions() {
    return { ...this.#formatter.resolved };
  }
}

export const DateTimeFormat = intlConstructor('DateTimeFormat', DateTimeFormatObject.prototype, {
  construct: (locales, options, newTarget) => Reflect.construct(DateTimeFormatObject, [locales, options], newTarget),
  supportedLocalesOf: (locales) => supportedLocales(locales),
});

function toTime(date) {
  const time = date === undefined ? Date.now() : Math.trunc(+date);
  if (!(Math.abs(time) <= MAX_TIME)) {
    throw new RangeError('Invalid time value');
  }
  return time;
}

class Formatter {
  #zone;
  #parts = [];

  constructor(locales, rawOptions, defaults) {
    const request = resolveLocale(locales);
    const { dataLocale, keywords } = request;
    const data = loadLocaleData('DateTimeFormat', dataLocale);
    const options = toOptions(rawOptions);

    const calendar = stringOption(options, 'calendar') ?? keywords.ca ?? data.calendar;
    if (calendar !== 'gregory') {
      throw unsupported(`Intl.DateTimeFormat with the ${calendar} calendar`);
    }
    const numberingSystem = resolveNumberingSystem(options, keywords, data);
    const hourCycle = resolveHourCycle(options, keywords, data);
    this.#zone = resolveTimeZone(options);

    const decimalSeparator = data.decimalSeparators[numberingSystem] ?? data.decimalSeparators.latn;
    const { styles, skeleton } = readComponents(options, defaults);
    const findPattern = (text) => bestPattern(data, text.replaceAll('j', HOUR_SYMBOLS[hourCycle]), decimalSeparator);
    const pattern = (styles ? stylePattern(styles, data, hourCycle, findPattern) : findPattern(skeleton)).map((part) =>
      isHour(part) ? { symbol: HOUR_SYMBOLS[hourCycle], length: part.length } : part,
    );

    const context = { data, dataLocale, zone: this.#zone, number: integerFormatter(numberingSystem), pattern };
    for (const part of pattern) {
      if (part.symbol) {
        this.#parts.push(fieldFormatter(part, context));
      } else {
        const preceding = this.#parts.at(-1)?.type === 'literal' ? this.#parts.pop().value : '';
        this.#parts.push({ type: 'literal', value: preceding + part });
      }
    }

    this.resolved = {
      locale: localeWithKeywords(request, { ca: calendar, hc: hourCycle, nu: numberingSystem }),
      calendar,
      numberingSystem,
      timeZone: this.#zone.id,
      ...(pattern.some(isHour) && { hourCycle, hour12: is12Hour(hourCycle) }),
      ...(styles ?? componentsOf(pattern)),
    };
  }

  format(time) {
    const { offset } = zoneRuleAt(this.#zone, time);
    const local = new Date(time + offset);
    let text = '';
    for (const part of this.#parts) {
      text += part.value ?? part.format(local, time, offset);
    }

    // V8 replaces the narrow no-break space here, but not in parts, because applications parse the result.
    return text.replaceAll('\u202f', ' ');
  }

  formatToParts(time) {
    const { offset } = zoneRuleAt(this.#zone, time);
    const local = new Date(time + offset);
    return this.#parts.map((part) => ({ type: part.type, value: part.value ?? part.format(local, time, offset) }));
  }
}

function resolveNumberingSystem(options, keywords, data) {
  const requested = [stringOption(options, 'numberingSystem'), keywords.nu];
  const isKnown = (name) => name === 'latn' || (name && typeof loadJson('digits')[name] === 'string');
  return requested.find(isKnown) ?? data.numberingSystem;
}

function resolveHourCycle(options, keywords, data) {
  const hour12 = booleanOption(options, 'hour12');
  const hourCycle = stringOption(options, 'hourCycle', Object.keys(HOUR_SYMBOLS));
  if (hour12 !== undefined) {
    return hour12 ? data.hourCycle12 : 'h23';
  }
  return hourCycle ?? (Object.hasOwn(HOUR_SYMBOLS, keywords.hc) ? keywords.hc : data.hourCycle);
}

function resolveTimeZone(options) {
  const name = stringOption(options, 'timeZone');
  const zone = name === undefined ? defaultTimeZone() : findTimeZone(name);
  if (!zone) {
    throw new RangeError(`Invalid time zone specified: ${name}`);
  }
  return zone;
}

/** Returns either `{ styles }` or `{ skeleton }`. */
function readComponents(options, defaults) {
  const components = {};
  for (const [name, values] of Object.entries(COMPONENTS)) {
    const value = stringOption(options, name, Object.keys(values));
    if (value) {
      components[name] = value;
    }
  }
  if (components.timeZoneName?.endsWith('Generic')) {
    throw unsupported(`Intl.DateTimeFormat with timeZoneName "${components.timeZoneName}"`);
  }

  const dateStyle = stringOption(options, 'dateStyle', STYLES);
  const timeStyle = stringOption(options, 'timeStyle', STYLES);
  if (dateStyle || timeStyle) {
    const styles = { ...(dateStyle && { dateStyle }), ...(timeStyle && { timeStyle }) };
    const conflict = styles[defaults.rejected] ? defaults.rejected : Object.keys(components)[0];
    if (conflict) {
      throw new TypeError(`Invalid option : ${conflict}`);
    }
    return { styles };
  }

  if (!defaults.required.some((name) => components[name])) {
    for (const name of defaults.added) {
      components[name] = 'numeric';
    }
  }
  const fields = Object.entries(components).map(([name, value]) => COMPONENTS[name][value]);
  return { skeleton: fields.join('') };
}

function stylePattern({ dateStyle, timeStyle }, data, hourCycle, findPattern) {
  const date = dateStyle && parsePattern(data.dateFormats[dateStyle]);
  const time = timeStyle && parsePattern(data.timeFormats[timeStyle]);
  const pattern = date && time ? combinePatterns(data.dateTimeFormats[dateStyle], time, date) : (date ?? time);

  const hour = pattern.find(isHour);
  if (!hour || hour.symbol === HOUR_SYMBOLS[hourCycle]) {
    return pattern;
  }

  // The style is written for another clock, so only its fields are used.
  const fields = pattern.filter((part) => part.symbol && !'abB'.includes(part.symbol));
  return findPattern(fields.map((field) => (isHour(field) ? 'j' : field.symbol).repeat(field.length)).join(''));
}

/** Returns the options that describe a pattern. */
function componentsOf(pattern) {
  const equivalents = { L: 'M', c: 'E', e: 'E', Y: 'y', h: 'j', H: 'j', k: 'j', K: 'j' };
  const fields = new Set();
  for (const { symbol, length } of pattern.filter((part) => part.symbol)) {
    const field = (equivalents[symbol] ?? symbol).repeat(length);
    fields.add(/^(E|G|B|z){2,3}$/.test(field) ? field[0] : field);
  }

  const components = {};
  for (const [name, values] of Object.entries(COMPONENTS)) {
    const value = Object.keys(values).find((candidate) => fields.has(values[candidate]));
    if (value) {
      components[name] = name === 'fractionalSecondDigits' ? Number(value) : value;
    }
  }
  return components;
}

function isHour(part) {
  return part.symbol !== undefined && 'hHkK'.includes(part.symbol);
}

function is12Hour(hourCycle) {
  return hourCycle === 'h11' || hourCycle === 'h12';
}
