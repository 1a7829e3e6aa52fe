// Intl and the locale-sensitive methods. Except for the last section, this file also passes in Node.js.
import assert from 'node:assert/strict';

const summer = new Date('2024-07-03T21:05:09.042Z');
const winter = new Date('2024-01-03T21:05:09Z');

// Numbers
for (const [value, locale, options, expected] of [
  [-1234567.5, undefined, undefined, '-1,234,567.5'],
  [1234.56789, undefined, undefined, '1,234.568'],
  [10n ** 21n, undefined, undefined, '1,000,000,000,000,000,000,000'],
  [1234567, 'en-IN', undefined, '12,34,567'],
  [1234.5, 'de-DE', { style: 'currency', currency: 'EUR' }, '1.234,50\u00a0€'],
  [1234.5, 'de-AT', { style: 'currency', currency: 'EUR' }, '€\u00a01.234,50'],
  [2, 'en-GB', { style: 'unit', unit: 'liter', unitDisplay: 'long' }, '2 litres'],
  [120000, 'zh-TW', { notation: 'compact' }, '12萬'],
]) {
  assert.equal(value.toLocaleString(locale, options), expected);
}
assert.equal([1000.5, null, 2].toLocaleString('de'), '1.000,5,,2');

// Dates
const clock = { hour: 'numeric', minute: '2-digit' };
for (const [date, locale, options, expected] of [
  [summer, undefined, undefined, '7/3/2024, 9:05:09 PM'],
  [summer, 'default', { month: 'long' }, 'July'],
  [summer, 'ko', { year: 'numeric', month: 'numeric', day: 'numeric' }, '2024. 7. 3.'],
  [summer, 'ru', { month: 'long', day: 'numeric' }, '3 июля'],
  [summer, 'ru', { month: 'long' }, 'июль'],
  [summer, 'ar-EG', { year: 'numeric' }, '٢٠٢٤'],
  [summer, 'de', { dateStyle: 'long', timeStyle: 'short', timeZone: 'Asia/Tokyo' }, '4. Juli 2024 um 06:05'],
  [summer, 'en', { timeStyle: 'short', hour12: false }, '21:05'],
  [summer, 'de', { minute: '2-digit', second: '2-digit', fractionalSecondDigits: 2 }, '05:09,04'],
  [summer, 'en', { ...clock, timeZone: 'america/new_york', timeZoneName: 'short' }, '5:05 PM EDT'],
  [winter, 'en', { ...clock, timeZone: 'US/Eastern', timeZoneName: 'long' }, '4:05 PM Eastern Standard Time'],
  [winter, 'en-IE', { ...clock, timeZone: 'Europe/Dublin', timeZoneName: 'short' }, '21:05 GMT'],
  [winter, 'en', { ...clock, timeZone: '+05:45', timeZoneName: 'shortOffset' }, '2:50 AM GMT+5:45'],
  [new Date('2077-03-28T00:59Z'), 'de', { ...clock, timeZone: 'Europe/Berlin' }, '1:59'],
  [new Date('2077-03-28T01:00Z'), 'de', { ...clock, timeZone: 'Europe/Berlin' }, '3:00'],
  [new Date('2077-07-01T12:00Z'), 'de', { ...clock, timeZone: 'America/Mexico_City' }, '6:00'],
]) {
  assert.equal(date.toLocaleString(locale, options), expected);
}
assert.equal(summer.toLocaleDateString('en-GB'), '03/07/2024');
assert.equal(summer.toLocaleTimeString('en-GB'), '21:05:09');
assert.deepEqual(new Intl.DateTimeFormat('en', { month: 'short', day: '2-digit' }).formatToParts(summer), [
  { type: 'month', value: 'Jul' },
  { type: 'literal', value: ' ' },
  { type: 'day', value: '03' },
]);
assert.throws(() => summer.toLocaleString('en', { timeZone: 'Mars/Olympus' }), RangeError);
assert.throws(() => summer.toLocaleString('en', { dateStyle: 'long', hour: 'numeric' }), TypeError);

// The TZ variable
assert.equal(Intl.DateTimeFormat().resolvedOptions().timeZone, 'UTC');
process.env.TZ = 'Europe/Berlin';
assert.equal(Intl.DateTimeFormat().resolvedOptions().timeZone, 'Europe/Berlin');
assert.equal(summer.toLocaleString(), '7/3/2024, 11:05:09 PM');
assert.equal(new Date(summer).getHours(), 23);
assert.equal(new Date(winter).getTimezoneOffset(), -60);

// Local times near a change of the clocks, including a skipped and a repeated one
process.env.TZ = 'America/New_York';
assert.equal(new Date(2024, 2, 10, 5).toISOString(), '2024-03-10T09:00:00.000Z');
assert.equal(new Date('2024-03-10T02:30').toISOString(), '2024-03-10T07:30:00.000Z');
assert.equal(Date.parse('2024-11-03T03:00'), Date.parse('2024-11-03T08:00Z'));
assert.equal(new Date(2024, 10, 3).setHours(1, 30), Date.parse('2024-11-03T05:30Z'));
assert.equal(new Date(2024, 10, 3).setHours(4), Date.parse('2024-11-03T09:00Z'));
delete process.env.TZ;

// Collation
for (const [locale, options, sorted] of [
  [undefined, undefined, ['_', '10', '9', 'a', 'A', 'ä', 'ab', 'cote', 'coté', 'côte', 'ss', 'ß', 'st', 'z', 'я', '中']],
  ['en', { numeric: true }, ['file 2', 'File 9b', 'file 10']],
  ['en', { caseFirst: 'upper' }, ['A', 'a', 'B']],
  ['sv', undefined, ['az', 'z', 'å', 'a\u0308', 'ö']],
  ['es', undefined, ['nz', 'ña', 'o']],
  ['de', undefined, ['Muffler', 'Müller']],
  ['de-u-co-phonebk', undefined, ['Müller', 'Muffler']],
  ['cs', undefined, ['cz', 'hz', 'cha', 'i']],
  ['fr-CA', undefined, ['cote', 'côte', 'coté']],
  ['ru', undefined, ['я', 'a']],
  ['zh', undefined, ['北京', '上海', '中国']],
]) {
  assert.deepEqual(sorted.toReversed().sort(new Intl.Collator(locale, options).compare), sorted);
}
assert.equal('é'.localeCompare('e\u0301'), 0);
assert.equal('Résumé'.localeCompare('resume', 'en', { sensitivity: 'base' }), 0);
assert.equal('Résumé'.localeCompare('resume', 'en', { sensitivity: 'accent' }), 1);
assert.equal('co-op'.localeCompare('coop', 'en', { ignorePunctuation: true }), 0);

// Case
assert.equal('iı'.toLocaleUpperCase('tr'), 'İI');
assert.equal('İI'.toLocaleLowerCase('tr'), 'iı');
assert.equal('Μάιος'.toLocaleUpperCase('el'), 'ΜΑΪΟΣ');

// Other services
assert.equal(new Intl.PluralRules('cy').select(3), 'few');
assert.equal(new Intl.RelativeTimeFormat('es-MX', { numeric: 'auto' }).format(-1, 'day'), 'ayer');
assert.equal(new Intl.ListFormat('en-GB').format(['a', 'b', 'c']), 'a, b and c');
assert.equal(new Intl.DisplayNames('fr', { type: 'region' }).of('DE'), 'Allemagne');
assert.equal(new Intl.DurationFormat('de-DE', { style: 'long' }).format({ hours: 2 }), '2 Stunden');
assert.equal([...new Intl.Segmenter().segment('e\u0301👍🏽')].length, 2);
assert.equal(new Intl.Locale('zh-TW').maximize().script, 'Hant');
assert.deepEqual(Intl.getCanonicalLocales(['EN-us', 'iw', 'he']), ['en-US', 'he']);
assert.throws(() => Intl.getCanonicalLocales('en_US'), RangeError);
assert.ok(Intl.supportedValuesOf('timeZone').includes('Europe/Berlin'));

// What Node.js supports and this runtime does not is an error.
assert.deepEqual(Intl.NumberFormat.supportedLocalesOf(['is', 'de-AT']), ['de-AT']);
assert.equal((0.5).toLocaleString(['is', 'de']), '0,5');
assert.throws(() => (0.5).toLocaleString('is'), /no data for the locale is/);
assert.throws(() => 'a'.localeCompare('b', 'is'), /no data for the locale is/);
assert.throws(() => summer.toLocaleDateString('th-TH'), /buddhist calendar/);
assert.throws(() => new Intl.Collator('es', { collation: 'trad' }), /collation "trad"/);
assert.throws(() => new Intl.Segmenter('ja', { granularity: 'word' }).segment('今日は晴れ'), /Intl.Segmenter/);
