// Formats the fields of a date pattern in the proleptic Gregorian calendar.

import { loadJson } from './data.js';
import { offsetName, zoneName } from './time-zones.js';

const WEEKDAYS = ['sun', 'mon', 'tue', 'wed', 'thu', 'fri', 'sat'];

/**
 * Returns `{ type, format }` for a field. `format(local, time, offset)` takes a Date whose UTC fields are the local
 * time, the instant, and the difference between them.
 */
export function fieldFormatter({ symbol, length }, { data, dataLocale, zone, number, pattern }) {
  const width = { 4: 'wide', 5: 'narrow' }[length] ?? 'abbreviated';
  const context = symbol === 'L' || symbol === 'c' ? 'stand-alone' : 'format';
  const numeric = (type, read) => ({ type, format: (local) => number(read(local), length) });

  switch (symbol) {
    case 'G':
      return { type: 'era', format: (local) => data.eras[width][local.getUTCFullYear() > 0 ? 1 : 0] };
    case 'y':
    case 'Y':
      return numeric('year', (local) => (length === 2 ? yearOfEra(local) % 100 : yearOfEra(local)));
    case 'M':
    case 'L':
      if (length < 3) {
        return numeric('month', (local) => local.getUTCMonth() + 1);
      }
      return { type: 'month', format: (local) => data.months[context][width][local.getUTCMonth() + 1] };
    case 'E':
    case 'e':
    case 'c':
      return { type: 'weekday', format: (local) => data.days[context][width][WEEKDAYS[local.getUTCDay()]] };
    case 'd':
      return numeric('day', (local) => local.getUTCDate());
    case 'a':
    case 'b':
      return { type: 'dayPeriod', format: (local) => data.dayPeriods[width][local.getUTCHours() < 12 ? 'am' : 'pm'] };
    case 'B':
      return { type: 'dayPeriod', format: (local) => flexibleDayPeriod(local, data, width, pattern) };
    case 'h':
      return numeric('hour', (local) => local.getUTCHours() % 12 || 12);
    case 'K':
      return numeric('hour', (local) => local.getUTCHours() % 12);
    case 'H':
      return numeric('hour', (local) => local.getUTCHours());
    case 'k':
      return numeric('hour', (local) => local.getUTCHours() || 24);
    case 'm':
      return numeric('minute', (local) => local.getUTCMinutes());
    case 's':
      return numeric('second', (local) => local.getUTCSeconds());
    case 'S':
      return numeric('fractionalSecond', (local) => Math.floor(local.getUTCMilliseconds() / 10 ** (3 - length)));
    default:
      return {
        type: 'timeZoneName',
        format(_local, time, offset) {
          const name = symbol === 'O' ? undefined : zoneName(zone, time, dataLocale, length === 4 ? 'long' : 'short');
          return name ?? offsetName(offset, dataLocale, length === 4, number);
        },
      };
  }
}

/** Returns a function that formats a natural number with a minimum number of digits. */
export function integerFormatter(numberingSystem) {
  const pad = (value, length) => `${value}`.padStart(length, '0');
  if (numberingSystem === 'latn') {
    return pad;
  }
  const digits = [...loadJson('digits')[numberingSystem]];
  return (value, length) => pad(value, length).replace(/\d/g, (digit) => digits[digit]);
}

function yearOfEra(local) {
  const year = local.getUTCFullYear();
  return year > 0 ? year : 1 - year;
}

/** Returns a name such as "in the evening". */
function flexibleDayPeriod(local, data, width, pattern) {
  const names = data.dayPeriods[width];
  const rules = data.dayPeriodRules ?? {};
  const hour = local.getUTCHours();

  const shows = (symbol) => pattern.some((part) => part.symbol === symbol);
  const isFullHour = !(shows('m') && local.getUTCMinutes()) && !(shows('s') && local.getUTCSeconds());
  if (hour === 12 && isFullHour && rules.noon && names.noon) {
    return names.noon;
  }

  const period = Object.keys(rules).find((name) => {
    const from = Number.parseInt(rules[name]._from, 10);
    const before = Number.parseInt(rules[name]._before, 10);
    return from < before ? hour >= from && hour < before : hour >= from || hour < before;
  });
  return names[period] ?? names[hour < 12 ? 'am' : 'pm'];
}
