// Time zone offsets and names. The database unpacks a zone's transitions when the zone is first used.

import { loadJson, loadLocaleData, loadScript } from './data.js';

const UTC = { id: 'UTC', cldrId: 'Etc/UTC', offset: 0 };

/** The database lists recurring transitions up to this year. Later years follow the rules of an earlier one. */
const LAST_YEAR = 2037;
const END_OF_DATABASE = Date.UTC(LAST_YEAR + 1, 0);

/** Within this many years, a date falls on every weekday. */
const WEEKDAY_CYCLE_YEARS = 12;
const WEEK_MILLISECONDS = 7 * 24 * 3600 * 1000;

let environment = { name: undefined, zone: UTC };

/** Returns the zone that the `TZ` variable names. As in Node.js, it is UTC if the name is not valid. */
export function defaultTimeZone() {
  const name = globalThis.process?.env?.TZ;
  if (name !== environment.name) {
    environment = { name, zone: (name && parseEnvironmentZone(name)) || UTC };
  }
  return environment.zone;
}

function parseEnvironmentZone(name) {
  const zone = findTimeZone(name.replace(/^:?(.*zoneinfo\/)?/, ''));
  if (zone) {
    return zone;
  }

  // POSIX offsets, such as JST-9, count westwards.
  const [, sign, hours] = /^[A-Z]{3,}([+-]?)(\d\d?)$/.exec(name) ?? [];
  return hours && findTimeZone(`${sign === '-' ? '+' : '-'}${hours.padStart(2, '0')}`);
}

/** Returns `{ id, cldrId }` with a constant `offset` in milliseconds or with `tzdbId`, or undefined. */
export function findTimeZone(name) {
  if (name === 'UTC') {
    return UTC;
  }

  const [, sign, hours, minutes = '00'] = /^([+-])([01]\d|2[0-3])(?::?([0-5]\d))?$/.exec(name) ?? [];
  if (sign) {
    const offset = Number(`${sign}1`) * (Number(hours) * 60 + Number(minutes)) * 60_000 || 0;
    return { id: `${offset < 0 ? '-' : '+'}${hours}:${minutes}`, offset };
  }

  const { canonicalNames } = loadJson('timeZones');
  const key = name.toLowerCase();
  const cldrId = Object.hasOwn(canonicalNames, key) ? canonicalNames[key] : undefined;
  if (cldrId === 'Etc/UTC' || cldrId === 'Etc/GMT') {
    return UTC;
  }
  const tzdbId = cldrId && loadScript('tzdb').resolveId(cldrId);
  return tzdbId && { id: cldrId, cldrId, tzdbId };
}

export function timeZoneIds() {
  const ids = new Set(Object.values(loadJson('timeZones').canonicalNames));
  return [...ids].filter((id) => id.includes('/') && !id.startsWith('Etc/') && findTimeZone(id)).sort();
}

/** Returns `{ offset, dst }`, with the offset in milliseconds east of UTC. */
export function zoneRuleAt(zone, time) {
  if (!zone.tzdbId) {
    return zone;
  }

  const ruleAt = (instant) => loadScript('tzdb').fromUTC(zone.tzdbId, instant);
  const recurs = time >= END_OF_DATABASE && ruleAt(Date.UTC(LAST_YEAR, 0)).dst !== ruleAt(Date.UTC(LAST_YEAR, 6)).dst;
  return ruleAt(recurs ? equivalentTime(time) : time);
}

/** Returns the same time in a year of the database whose weekdays agree from March on. No rule recurs earlier. */
function equivalentTime(time) {
  const march = Date.UTC(new Date(time).getUTCFullYear(), 2);
  for (let year = LAST_YEAR; year > LAST_YEAR - WEEKDAY_CYCLE_YEARS; year--) {
    const shift = march - Date.UTC(year, 2);
    if (shift % WEEK_MILLISECONDS === 0) {
      return time - shift;
    }
  }
  return END_OF_DATABASE;
}

/** Returns a name such as "Eastern Standard Time", or undefined. `width` is `long` or `short`. */
export function zoneName(zone, time, dataLocale, width) {
  if (!zone.cldrId) {
    return undefined;
  }

  const rule = zoneRuleAt(zone, time);
  zone.metazones ??= JSON.parse(loadJson('timeZones').metazones[zone.cldrId] ?? '[]');
  const metazone = zone.metazones.find(({ from = 0, to = Infinity }) => time >= from && time < to);

  // The database treats Irish winter time as negative daylight saving time, and CLDR does not.
  const isDaylight = metazone?.daylightOffset === undefined ? rule.dst : rule.offset === metazone.daylightOffset * 1000;
  const names = loadLocaleData('timeZoneNames', dataLocale)[width];
  const index = isDaylight ? 1 : 0;
  const name = names[zone.cldrId]?.[index] ?? names[metazone?.name]?.[index];
  return name === '∅∅∅' ? undefined : name;
}

/** Returns a name such as "GMT-5" or, if `long` is set, "GMT-05:00". */
export function offsetName(offset, dataLocale, long, formatNumber) {
  const { gmtFormat, hourFormat } = loadLocaleData('timeZoneNames', dataLocale);
  const total = Math.abs(offset) / 1000;
  const minutes = Math.floor(total / 60) % 60;
  const seconds = total % 60;

  const pattern = hourFormat.split(';')[offset < 0 ? 1 : 0];
  const text = pattern.replace(/H+(.*)mm(.*)/, (_, separator, suffix) => {
    let fields = formatNumber(Math.floor(total / 3600), long ? 2 : 1);
    if (!long && !minutes && !seconds) {
      return fields;
    }
    fields += separator + formatNumber(minutes, 2);
    if (seconds) {
      fields += separator + formatNumber(seconds, 2);
    }
    return fields + suffix;
  });
  return gmtFormat.replace('{0}', text);
}
