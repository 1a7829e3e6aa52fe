//! The schedules of cron triggers, in UTC and in the dialect of Spin's trigger. Unlike a CronJob's, they start with
//! seconds, and a day must match both the day of the month and the day of the week.
//!
//! A device's clock can jump by years, so a [`Timer`] only looks a minute ahead and back. That also bounds the work
//! for a schedule that never matches.

use std::time::Duration;

use croner::parser::{CronParser, Seconds};
use croner::{Cron, CronError, Weekday};
use jiff::Timestamp;
use jiff::tz::Offset;

/// How far a timer looks ahead and back, in seconds. A run that is later than this is skipped.
const WINDOW_SECONDS: i64 = 60;
/// Maximum length of an expression in bytes, which bounds the time to parse it. Longer ones are rejected.
const EXPRESSION_BYTES_MAX: usize = 256;

/// A parsed `cron_expression`.
#[derive(Debug, Clone)]
pub struct Schedule {
    cron: Box<Cron>,
    expression: String,
}

impl Schedule {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(format!("invalid cron_expression: expected at most {EXPRESSION_BYTES_MAX} bytes"));
        }
        let parser = CronParser::builder().seconds(Seconds::Required).dom_and_dow(true).sloppy_ranges(true);
        let cron = parser
            .build()
            .parse(text)
            .map_err(|error| format!("invalid cron_expression {text:?}: {error}"))?;
        Ok(Self { cron: Box::new(cron), expression: text.to_owned() })
    }

    /// The text that it was parsed from.
    #[must_use]
    pub fn expression(&self) -> &str {
        &self.expression
    }

    fn matches(&self, time: Timestamp) -> Result<bool, CronError> {
        let pattern = &self.cron.pattern;
        let time = Offset::UTC.to_datetime(time);
        let number = |field: i8| u32::from(field.unsigned_abs());
        let year = i32::from(time.year());
        let month = number(time.month());
        let weekday = Weekday::from_days_from_sunday(number(time.weekday().to_sunday_zero_offset()));
        Ok(pattern.second_match(number(time.second()))?
            && pattern.minute_match(number(time.minute()))?
            && pattern.hour_match(number(time.hour()))?
            && pattern.day_match(year, month, number(time.day()), weekday)?
            && pattern.month_match(month)?
            && pattern.year_match(year)?)
    }
}

/// Decides when a cron trigger runs.
#[derive(Debug)]
pub struct Timer<'a> {
    schedule: &'a Schedule,
    /// The latest second that has been considered, in Unix time.
    checked: i64,
}

/// What to do before polling a [`Timer`] again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Run the handler once, however many runs are due. This is the Unix time of the latest.
    Run(i64),
    /// Sleep for this long.
    Wait(Duration),
}

impl<'a> Timer<'a> {
    /// Creates a timer for the runs after `now`.
    #[must_use]
    pub fn new(schedule: &'a Schedule, now: Timestamp) -> Self {
        Self { schedule, checked: now.as_second() }
    }

    /// Returns the next step. A small correction of the clock does not repeat a run, and after a large one, the
    /// schedule continues from the new time.
    pub fn poll(&mut self, now: Timestamp) -> Step {
        let schedule = self.schedule;
        let second = now.as_second();
        let matches = |after: i64, last: i64| {
            let times = (after + 1..=last).filter_map(|second| Timestamp::from_second(second).ok());
            times.filter(move |time| schedule.matches(*time).unwrap_or(false))
        };
        let due = matches(self.checked.max(second - WINDOW_SECONDS), second).next_back();
        if !(second..=second + WINDOW_SECONDS).contains(&self.checked) {
            self.checked = second;
        }
        if let Some(due) = due {
            return Step::Run(due.as_second());
        }
        Step::Wait(match matches(self.checked, second + WINDOW_SECONDS).next() {
            Some(next) => now.duration_until(next).unsigned_abs(),
            None => Duration::from_secs(WINDOW_SECONDS.unsigned_abs()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_seconds_and_both_day_fields() {
        for (text, time, expected) in [
            ("1/2 * * * * *", "2026-03-13T00:00:03Z", true),
            ("1/2 * * * * *", "2026-03-13T00:00:04Z", false),
            ("0 30 9 13 * Fri", "2026-03-13T09:30:00Z", true),
            ("0 30 9 13 * Fri", "2026-03-20T09:30:00Z", false),
            ("0 0 0 * * * 2027", "2026-03-13T00:00:00Z", false),
            ("@daily", "2026-03-13T00:00:00Z", true),
        ] {
            let matches = Schedule::parse(text).unwrap().matches(time.parse().unwrap());
            assert_eq!(matches.unwrap(), expected, "{text} at {time}");
        }
    }

    #[test]
    fn timer_follows_clock_changes_without_bursts_or_stalls() {
        let schedule = Schedule::parse("*/10 0 * * * *").unwrap();
        let at = |second| Timestamp::from_second(second).unwrap();
        let wait = |seconds| Step::Wait(Duration::from_secs(seconds));
        let mut timer = Timer::new(&schedule, at(3600));
        for (second, expected, why) in [
            (3600, wait(10), "start"),
            (3610, Step::Run(3610), "on time"),
            (3608, wait(12), "small step back"),
            (3610, wait(10), "not repeated"),
            (3645, Step::Run(3640), "slow handler"),
            (3645, wait(5), "no burst"),
            (360_500, wait(60), "jump ahead"),
            (5, wait(5), "jump back"),
            (10, Step::Run(10), "no stall"),
        ] {
            assert_eq!(timer.poll(at(second)), expected, "{why}");
        }
    }
}
