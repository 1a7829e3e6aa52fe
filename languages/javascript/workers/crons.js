// Cron triggers (https://developers.cloudflare.com/workers/configuration/cron-triggers/).
//
// Every replica keeps time, and the one that advances an expression's key in the store runs the occurrence. An
// occurrence is claimed before it runs, so it never runs twice, and is not repeated if its process dies.
import { Cron } from 'croner';
import { waitUntil } from './context.js';

/** How late an occurrence can start, in milliseconds, as for scheduled jobs. A later one is skipped and logged. */
const DELAY_MS_MAX = 15 * 60_000;
/** The longest pause between checks, in milliseconds. It limits the effect of clock changes and store errors. */
const CHECK_MS_MAX = 60_000;

/** Calls `trigger(controller)` for the occurrences that this process claims. Returns a function that stops it. */
export function startCrons(expressions, store, trigger) {
  const schedules = expressions.map((expression) => new Schedule(expression, store, trigger));
  let timer;

  const check = () => {
    const due = Math.min(...schedules.map((schedule) => schedule.check()));
    timer = setTimeout(check, Math.max(0, Math.min(due - Date.now(), CHECK_MS_MAX)));
  };
  check();
  return () => clearTimeout(timer);
}

class Schedule {
  #expression;
  #cron;
  #store;
  #trigger;
  #started = Date.now();
  #due = 0;

  constructor(expression, store, trigger) {
    this.#expression = expression;
    this.#store = store;
    this.#trigger = trigger;
    try {
      this.#cron = new Cron(expression, {
        mode: '5-part',
        utcOffset: 0,
        alternativeWeekdays: true,
        sloppyRanges: true,
      });
    } catch (error) {
      throw new TypeError(`invalid cron trigger "${expression}": ${error.message}`);
    }
  }

  /** Runs what is due, and returns when to check again. */
  check() {
    const now = Date.now();
    if (now < this.#due) return this.#due;

    try {
      for (let time = this.#claim(now); time !== undefined; time = this.#claim(now)) waitUntil(this.#run(time));
    } catch (error) {
      console.error(`failed to start cron trigger "${this.#expression}":`, error);
      return Number.POSITIVE_INFINITY;
    }
    this.#due = this.#next(now);
    return this.#due;
  }

  /** Claims the oldest occurrence that can still run. The key holds the time up to which all are claimed or skipped. */
  #claim(now) {
    let time;
    let skipped;
    this.#store.update(this.#expression, (current) => {
      const recorded = current ? Date.parse(Buffer.from(current).toString()) : Number.NaN;
      const last = Number.isNaN(recorded) ? this.#started : recorded;
      const oldest = Math.max(last, now - DELAY_MS_MAX);
      const next = this.#next(oldest);
      time = next <= now ? next : undefined;
      skipped = this.#next(last) <= oldest ? this.#next(last) : undefined;

      if (time === undefined && skipped === undefined && last === recorded) return undefined;
      return Buffer.from(new Date(time ?? oldest).toISOString());
    });

    if (skipped !== undefined) {
      const since = new Date(skipped).toISOString();
      console.warn(`skipped occurrences of cron trigger "${this.#expression}" since ${since}: over 15 minutes late`);
    }
    return time;
  }

  async #run(scheduledTime) {
    try {
      // A failed occurrence is never retried, which is what `noRetry` requests.
      await this.#trigger({ cron: this.#expression, scheduledTime, noRetry() {} });
    } catch (error) {
      console.error(`cron trigger "${this.#expression}" failed:`, error);
    }
  }

  #next(after) {
    return this.#cron.nextRun(new Date(after))?.getTime() ?? Number.POSITIVE_INFINITY;
  }
}
