// Builds the assets that runtime/intl loads on first use: FormatJS's implementations, and CLDR and time zone data.
//
// Data is stored per service and locale, as `intl/SERVICE/LOCALE.json`. A regional locale stores only what differs
// from its parent. `intl/locales.json` maps each supported tag to the locale that has its data.

import { readdirSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build } from 'rolldown';
import { collationTables } from './collation.mjs';

const require = createRequire(import.meta.url);

/** Every regional variant of these languages is included. Each adds about 150 kB to the interpreter. */
const LANGUAGES = `ar bg bn ca cs da de el en es et fa fi fil fr he hi hr hu id it ja ko lt lv ms nb nl no pl pt ro ru
  sk sl sr sv sw ta th tr uk ur vi zh`.split(/\s+/);

/** The export of each script. */
const SCRIPTS = {
  DisplayNames: `{ DisplayNames as default } from '@formatjs/intl-displaynames'`,
  DurationFormat: `{ DurationFormat as default } from '@formatjs/intl-durationformat'`,
  ListFormat: `{ default } from '@formatjs/intl-listformat'`,
  Locale: `{ Locale as default } from '@formatjs/intl-locale'`,
  NumberFormat: `{ NumberFormat as default } from '@formatjs/intl-numberformat'`,
  PluralRules: `{ PluralRules as default } from '@formatjs/intl-pluralrules'`,
  RelativeTimeFormat: `{ default } from '@formatjs/intl-relativetimeformat'`,
  Segmenter: `{ Segmenter as default } from '@formatjs/intl-segmenter'`,
  supportedValuesOf: `{ supportedValuesOf as default } from '@formatjs/intl-supportedvaluesof'`,
  tzdb: `{ TZ as default } from '@phensley/timezone'`,
};

const MATCHER_PACKAGE = '@formatjs/intl-localematcher';

/** NumberFormat finds its plural rules with `match`, whose default algorithm loads Locale and tries every language. */
const LOOKUP_MATCHER = `
  import { match as matchWith } from '${MATCHER_PACKAGE}';
  export * from '${MATCHER_PACKAGE}';
  export const match = (requested, available, fallback) => matchWith(requested, available, fallback, { algorithm: 'lookup' });
`;

const DATA_SOURCES = {
  DateTimeFormat: dateTimeData,
  DisplayNames: displayNames,
  ListFormat: (locale) => formatjsData('ListFormat', locale),
  NumberFormat: (locale) => formatjsData('NumberFormat', locale),
  RelativeTimeFormat: (locale) => formatjsData('RelativeTimeFormat', locale),
  timeZoneNames,
};

export default async function intlAssets() {
  const assets = new Map();
  const addJson = (name, value) => assets.set(`intl/${name}.json`, JSON.stringify(value));

  for (const name of Object.keys(SCRIPTS)) {
    assets.set(`intl/${name}.js`, await bundle(name));
  }

  // Plural rules are small, and translation libraries need them for every language.
  for (const locale of formatjsLocales('PluralRules')) {
    assets.set(`intl/PluralRules/${locale}.js`, formatjsDataSource('PluralRules', locale));
  }

  const locales = formatjsLocales('NumberFormat').filter((locale) => LANGUAGES.includes(locale.split('-')[0]));
  for (const [service, read] of Object.entries(DATA_SOURCES)) {
    const data = new Map(locales.map((locale) => [locale, read(locale)]));
    for (const [locale, value] of data) {
      const parent = parentOf(locale, locales);
      addJson(`${service}/${locale}`, { parent, patch: mergePatch(data.get(parent), value) });
    }
  }

  for (const [name, table] of collationTables(LANGUAGES)) {
    addJson(`Collator/${name}`, table);
  }

  addJson('locales', localeIndex(locales));
  addJson('timeZones', timeZoneIndex());
  addJson('digits', digits());
  return assets;
}

/** Returns a script whose completion value is the export that `SCRIPTS` names. */
async function bundle(name) {
  const entry = fileURLToPath(new URL('intl-entry.js', import.meta.url));
  const matcher = fileURLToPath(new URL('intl-matcher.js', import.meta.url));
  const modules = { [entry]: `export ${SCRIPTS[name]};`, [matcher]: LOOKUP_MATCHER };
  const plugin = {
    name: 'intl',
    resolveId: (id, importer) => (id === MATCHER_PACKAGE && importer !== matcher ? matcher : modules[id] && id),
    load: (id) => modules[id],
  };
  const output = { format: 'iife', name: 'exported', minify: true };
  const result = await build({ input: entry, plugins: [plugin], output, write: false });

  // While it loads, Locale reads `Intl.Locale`, which would load it again.
  const shadowed = name === 'Locale' ? 'Intl' : '';
  return `((${shadowed}) => { ${result.output[0].code}\nreturn exported; })()`;
}

function formatjsDirectory(service) {
  return join(dirname(require.resolve(`@formatjs/intl-${service.toLowerCase()}`)), 'locale-data');
}

function formatjsLocales(service) {
  const files = readdirSync(formatjsDirectory(service)).filter((file) => file.endsWith('.js'));
  return files.map((file) => file.slice(0, -'.js'.length)).sort();
}

/** A data file is a script that passes one object to a function. Returns that object as an expression. */
function formatjsDataSource(service, locale) {
  const script = readFileSync(join(formatjsDirectory(service), `${locale}.js`), 'utf8');
  return script.slice(script.indexOf('})({') + '})'.length, script.lastIndexOf(')') + 1);
}

function formatjsData(service, locale) {
  return JSON.parse(formatjsDataSource(service, locale).slice(1, -1)).data;
}

/** Without a narrow name, FormatJS uses the long one, and ICU the short one. */
function displayNames(locale) {
  const data = formatjsData('DisplayNames', locale);
  const { region, language } = data.types;
  for (const names of [region, language.dialect, language.standard]) {
    names.narrow = { ...names.short, ...names.narrow };
  }
  return data;
}

function supplemental(file) {
  return require(`cldr-core/supplemental/${file}.json`).supplemental;
}

function cldr(packageName, locale, file) {
  // Unlike require(), this does not retain every file.
  return JSON.parse(readFileSync(require.resolve(`${packageName}/main/${locale}/${file}.json`), 'utf8')).main[locale];
}

function dateTimeData(locale) {
  const calendar = cldr('cldr-dates-full', locale, 'ca-gregorian').dates.calendars.gregorian;
  const { fields } = cldr('cldr-dates-full', locale, 'dateFields').dates;
  const { numbers } = cldr('cldr-numbers-full', locale, 'numbers');
  const { availableFormats, appendItems } = calendar.dateTimeFormats;

  const language = locale.split('-')[0];
  const region = regionOf(locale);
  const { timeData } = supplemental('timeData');
  const hours = timeData[`${language}-${region}`] ?? timeData[region] ?? timeData['001'];
  const preferredCalendar = supplemental('calendarPreferenceData').calendarPreferenceData[region]?.[0];

  const decimalSeparators = { arab: '٫', arabext: '٫' };
  for (const [key, symbols] of Object.entries(numbers)) {
    if (key.startsWith('symbols-numberSystem-')) {
      decimalSeparators[key.split('-')[2]] = symbols.decimal;
    }
  }

  // Intl.DateTimeFormat has no options for quarters and weeks.
  const formats = Object.entries(availableFormats).filter(([skeleton]) => /^[GyMEdBhHmsv]+$/.test(skeleton));
  const fieldNames = ['era', 'year', 'month', 'weekday', 'day', 'hour', 'minute', 'second', 'zone'];

  return {
    calendar: preferredCalendar?.replace('gregorian', 'gregory') ?? 'gregory',
    hourCycle: { h: 'h12', H: 'h23', K: 'h11', k: 'h24' }[hours._preferred],
    hourCycle12: region === 'JP' ? 'h11' : 'h12',
    numberingSystem: numbers.defaultNumberingSystem,
    decimalSeparators,
    months: calendar.months,
    days: calendar.days,
    eras: { abbreviated: calendar.eras.eraAbbr, wide: calendar.eras.eraNames, narrow: calendar.eras.eraNarrow },
    dayPeriods: calendar.dayPeriods.format,
    dayPeriodRules: supplemental('dayPeriods').dayPeriodRuleSet[language],
    dateFormats: calendar.dateFormats,
    timeFormats: calendar.timeFormats,
    dateTimeFormats: calendar['dateTimeFormats-atTime'].standard,
    availableFormats: Object.fromEntries(formats),
    appendItems,
    fieldNames: Object.fromEntries(fieldNames.map((name) => [name, fields[name].displayName])),
  };
}

/** Names are keyed by metazone, such as `Europe_Central`, or by zone, and are `[standard, daylight]` in each width. */
function timeZoneNames(locale) {
  const source = cldr('cldr-dates-full', locale, 'timeZoneNames').dates.timeZoneNames;
  const names = { long: {}, short: {} };

  const collect = (key, entry) => {
    for (const width of ['long', 'short']) {
      if (entry[width]) {
        names[width][key] = [entry[width].standard, entry[width].daylight];
      }
    }
  };
  for (const [key, entry] of [...Object.entries(source.metazone), ...flatten(source.zone, (node) => node._type)]) {
    collect(key, entry);
  }

  return { gmtFormat: source.gmtFormat, hourFormat: source.hourFormat, ...names };
}

/** Lists the leaves of a tree of zones, with names such as `America/Indiana/Knox`. */
function flatten(tree, isLeaf, prefix = '') {
  return Object.entries(tree).flatMap(([key, node]) =>
    isLeaf(node) ? [[prefix + key, node]] : flatten(node, isLeaf, `${prefix}${key}/`),
  );
}

function timeZoneIndex() {
  const canonicalNames = {};
  for (const zone of Object.values(require('cldr-bcp47/bcp47/timezone.json').keyword.u.tz)) {
    const aliases = zone._alias?.split(' ') ?? [];
    for (const alias of aliases) {
      canonicalNames[alias.toLowerCase()] = aliases[0];
    }
  }

  // Each zone's periods stay a JSON string until the zone is used.
  const metazones = {};
  const parseTime = (time) => time && Date.parse(`${time}Z`);
  for (const [zone, uses] of flatten(supplemental('metaZones').metaZones.metazoneInfo.timezone, Array.isArray)) {
    const periods = uses.map(({ usesMetazone: use }) => ({
      name: use._mzone,
      from: parseTime(use._from),
      to: parseTime(use._to),
      daylightOffset: use._dstOffset && Number.parseInt(use._dstOffset, 10) * 3600,
    }));
    metazones[zone] = JSON.stringify(periods);
  }

  return { canonicalNames, metazones };
}

function digits() {
  const systems = Object.entries(supplemental('numberingSystems').numberingSystems);
  return Object.fromEntries(systems.map(([name, system]) => [name, system._digits]));
}

function localeIndex(locales) {
  const supported = Object.fromEntries(locales.map((locale) => [locale, locale]));

  // For example, `en` has the data of `en-US`.
  for (const tag of require('cldr-core/defaultContent.json').defaultContent) {
    const parent = supported[truncate(tag)];
    if (parent) {
      supported[tag] = parent;
    }
  }

  // For example, `zh-TW` stands for `zh-Hant-TW`.
  for (const [tag, locale] of Object.entries(supported)) {
    const [language, script, region] = tag.split('-');
    if (region && script === maximize(`${language}-${region}`)[1]) {
      supported[`${language}-${region}`] ??= locale;
    }
  }

  const cldrLocales = require('cldr-core/availableLocales.json').availableLocales.full;
  const omitted = cldrLocales.filter((tag) => !tag.includes('-') && tag !== 'und' && !supported[tag]);
  return { supported, omitted };
}

function parentOf(locale, locales) {
  const parent = supplemental('parentLocales').parentLocales.parentLocale[locale] ?? truncate(locale);
  return locales.includes(parent) ? parent : undefined;
}

function truncate(tag) {
  return tag.split('-').slice(0, -1).join('-');
}

function regionOf(locale) {
  return locale.split('-').find((subtag) => /^([A-Z]{2}|\d{3})$/.test(subtag)) ?? maximize(locale)[2];
}

/** Returns the likely language, script and region. */
function maximize(tag) {
  const { likelySubtags } = supplemental('likelySubtags');
  return (likelySubtags[tag] ?? likelySubtags[tag.split('-')[0]]).split('-');
}

/** Returns the JSON merge patch (RFC 7386) from `base` to `value`, or undefined if they are equal. */
function mergePatch(base, value) {
  if (!isObject(base) || !isObject(value)) {
    return base === value || JSON.stringify(base) === JSON.stringify(value) ? undefined : (value ?? null);
  }

  let patch;
  for (const key of Object.keys({ ...base, ...value })) {
    const change = mergePatch(base[key], value[key]);
    if (change !== undefined) {
      patch ??= {};
      patch[key] = change;
    }
  }
  return patch;
}

function isObject(value) {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
