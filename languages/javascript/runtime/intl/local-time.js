// Connects the local time of Date to the TZ variable.
//
// QuickJS has one callback for time zone offsets. It passes instants to it, but also local times as if they were
// instants, which is an hour off near a change of the clocks. The operations that take a local time are wrapped.

import { defineBuiltins } from './objects.js';
import { defaultTimeZone, zoneRuleAt } from './time-zones.js';

const DAY_MILLISECONDS = 24 * 3600 * 1000;
const SETTER_FIELDS = ['FullYear', 'Month', 'Date', 'Hours', 'Minutes', 'Seconds', 'Milliseconds'];

let isConvertingLocalTime = false;

/** Returns the offset in seconds east of UTC of the time zone in the `TZ` variable. */
export function timeZoneOffset(epochMilliseconds) {
  const zone = defaultTimeZone();
  if (isConvertingLocalTime) {
    return offsetOfLocalTime(zone, epochMilliseconds) / 1000;
  }
  return offsetAt(zone, epochMilliseconds) / 1000;
}

export function installLocalTime() {
  const NativeDate = globalThis.Date;
  const { prototype, now, parse, UTC } = NativeDate;
  const { getTime, setTime } = prototype;

  function DateConstructor(...values) {
    if (!new.target) {
      return NativeDate();
    }
    if (values.length === 0 || (values.length === 1 && typeof values[0] === 'number')) {
      return Reflect.construct(NativeDate, values, new.target);
    }
    return fromLocalTime(() => Reflect.construct(NativeDate, values, new.target));
  }
  Object.defineProperties(DateConstructor, {
    name: { value: 'Date' },
    length: { value: NativeDate.length },
    prototype: { value: prototype, writable: false },
  });
  defineBuiltins(DateConstructor, { now, UTC, parse: (text) => fromLocalTime(() => parse(text)) });
  defineBuiltins(prototype, { constructor: DateConstructor });
  defineBuiltins(globalThis, { Date: DateConstructor });

  for (const field of SETTER_FIELDS) {
    const setUtcField = prototype[`setUTC${field}`];
    defineBuiltins(prototype, {
      [`set${field}`](...values) {
        const zone = defaultTimeZone();
        const time = getTime.call(this);
        const fields = new NativeDate(Number.isNaN(time) ? time : time + offsetAt(zone, time));
        const local = setUtcField.apply(fields, values);
        return setTime.call(this, Number.isNaN(local) ? local : local - offsetOfLocalTime(zone, local));
      },
    });
  }
}

function fromLocalTime(convert) {
  isConvertingLocalTime = true;
  try {
    return convert();
  } finally {
    isConvertingLocalTime = false;
  }
}

/** A local time that is skipped or repeated has the offset from before the change, as ECMAScript specifies. */
function offsetOfLocalTime(zone, local) {
  const before = offsetAt(zone, local - DAY_MILLISECONDS);
  const after = offsetAt(zone, local + DAY_MILLISECONDS);
  const isAfterChange =
    before !== after && offsetAt(zone, local - before) !== before && offsetAt(zone, local - after) === after;
  return isAfterChange ? after : before;
}

/** QuickJS drops the seconds of historical offsets, and setters must agree with its getters. */
function offsetAt(zone, time) {
  const { offset } = zoneRuleAt(zone, time);
  return offset - (offset % 60_000);
}
