//! CronJob schedules: five fields, or an `@` descriptor.
//!
//! Semantics and error messages match kube-controller-manager (the standard parser of robfig/cron v3): month
//! and day names, `*/n`, and `n/m` as `n-max/m`. If neither day-of-month nor day-of-week is `*`, either may
//! match. Local times skipped by a DST change never match; repeated ones match twice.

use jiff::civil::Weekday;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp, ToSpan as _, Zoned};

const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// How far ahead to search for a match; `0 0 30 2 *` has none.
const YEARS_MAX: i16 = 5;

/// An invalid schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    /// The `TZ=` or `CRON_TZ=` prefix names an unknown time zone.
    #[error("provided bad location {0}: unknown time zone {0}")]
    TimeZone(String),
    /// The text after `@` is not a known descriptor.
    #[error("unrecognized descriptor: @{0}")]
    Descriptor(String),
    /// There are not exactly five fields.
    #[error("expected exactly 5 fields, found {}: [{}]", .fields.len(), .fields.join(" "))]
    FieldCount {
        /// The fields that were found.
        fields: Vec<String>,
    },
    /// A value is neither a number nor a known name.
    #[error("failed to parse int from {0}")]
    Number(String),
    /// A range has a step of zero.
    #[error("step of range should be a positive number: {part}")]
    ZeroStep {
        /// The range, as written.
        part: String,
    },
    /// A range starts below the field's minimum.
    #[error("beginning of range ({first}) below minimum ({min}): {part}")]
    BelowMinimum {
        /// The start of the range.
        first: u32,
        /// The field's minimum.
        min: u32,
        /// The range, as written.
        part: String,
    },
    /// A range ends above the field's maximum.
    #[error("end of range ({last}) above maximum ({max}): {part}")]
    AboveMaximum {
        /// The end of the range.
        last: u32,
        /// The field's maximum.
        max: u32,
        /// The range, as written.
        part: String,
    },
    /// A range starts after its end.
    #[error("beginning of range ({first}) beyond end of range ({last}): {part}")]
    Reversed {
        /// The start of the range.
        first: u32,
        /// The end of the range.
        last: u32,
        /// The range, as written.
        part: String,
    },
}

/// A parsed cron schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule(Form);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    Every(SignedDuration),
    Fields { minute: Field, hour: Field, day: Field, month: Field, weekday: Field },
}

/// A bit set of the matching values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Field {
    bits: u64,
    /// Written as `*` or `?`.
    is_star: bool,
}

impl Field {
    fn has(self, number: i8) -> bool {
        u32::try_from(number).is_ok_and(|at| self.bits >> at & 1 == 1)
    }
}

/// Whether `name` is an exact IANA time zone name. As in Go, `Local` and the empty name are valid too.
#[must_use]
pub fn is_time_zone(name: &str) -> bool {
    matches!(name, "" | "Local")
        || TimeZoneDatabase::bundled().get(name).is_ok_and(|zone| zone.iana_name() == Some(name))
}

impl Schedule {
    /// Parses a schedule.
    ///
    /// # Errors
    /// If the schedule is malformed or a value is out of range.
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        let text = match text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ=")) {
            Some(rest) => {
                let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
                if !is_time_zone(name) {
                    return Err(ScheduleError::TimeZone(name.to_owned()));
                }
                rest
            }
            None => text,
        };
        let fields = match text.strip_prefix('@') {
            None => text,
            Some("yearly" | "annually") => "0 0 1 1 *",
            Some("monthly") => "0 0 1 * *",
            Some("weekly") => "0 0 * * 0",
            Some("daily" | "midnight") => "0 0 * * *",
            Some("hourly") => "0 * * * *",
            Some(word) => {
                let every = word.strip_prefix("every ").and_then(duration);
                return every
                    .map(|every| Schedule(Form::Every(every)))
                    .ok_or_else(|| ScheduleError::Descriptor(word.to_owned()));
            }
        };
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(ScheduleError::FieldCount {
                fields: fields.iter().copied().map(str::to_owned).collect(),
            });
        };
        Ok(Schedule(Form::Fields {
            minute: field(minute, (0, 59), &[])?,
            hour: field(hour, (0, 23), &[])?,
            day: field(day, (1, 31), &[])?,
            month: field(month, (1, 12), &MONTHS)?,
            weekday: field(weekday, (0, 6), &DAYS)?,
        }))
    }

    /// The first match after `after` in time zone `zone`; `None` if there is none within five years.
    #[must_use]
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match &self.0 {
            Form::Every(every) => {
                let whole = Timestamp::from_second(after.as_second()).ok()?;
                whole.checked_add(*every).ok()
            }
            Form::Fields { minute, hour, month, .. } => {
                let start = after.to_zoned(zone.clone());
                let last_year = start.year().saturating_add(YEARS_MAX);
                let mut time = floor(start, 60)?.checked_add(1.minute()).ok()?;
                while time.year() <= last_year {
                    time = if !month.has(time.month()) {
                        time.first_of_month().ok()?.checked_add(1.month()).ok()?.start_of_day().ok()?
                    } else if !self.has_day(&time) {
                        time.tomorrow().ok()?.start_of_day().ok()?
                    } else if !hour.has(time.hour()) {
                        floor(time, 3600)?.checked_add(1.hour()).ok()?
                    } else if !minute.has(time.minute()) {
                        time.checked_add(1.minute()).ok()?
                    } else {
                        return Some(time.timestamp());
                    };
                }
                None
            }
        }
    }

    /// The last match in `(after, until]`.
    #[must_use]
    pub fn last(&self, after: Timestamp, until: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let first = self.next(after, zone).filter(|first| *first <= until)?;
        if let Form::Every(every) = &self.0 {
            let whole = every.as_secs().max(1);
            let times = until.duration_since(first).as_secs() / whole;
            return first.checked_add(SignedDuration::from_secs(times.saturating_mul(whole))).ok();
        }
        // Search growing windows that end at `until`, so that a long gap takes few steps.
        let windows = [1, 24, 24 * 32, 24 * 366].map(SignedDuration::from_hours);
        let starts = windows.into_iter().filter_map(|length| until.checked_sub(length).ok());
        let mut found = starts
            .chain([after])
            .find_map(|start| self.next(start.max(after), zone).filter(|next| *next <= until))?;
        while let Some(next) = self.next(found, zone).filter(|next| *next <= until) {
            found = next;
        }
        Some(found)
    }

    fn has_day(&self, time: &Zoned) -> bool {
        let Form::Fields { day, weekday, .. } = &self.0 else { return true };
        let by_day = day.has(time.day());
        let by_weekday = weekday.has(Weekday::to_sunday_zero_offset(time.weekday()));
        if day.is_star || weekday.is_star { by_day && by_weekday } else { by_day || by_weekday }
    }
}

/// The beginning of the local minute or hour.
fn floor(time: Zoned, seconds: i64) -> Option<Zoned> {
    let within = i64::from(time.minute()) * 60 + i64::from(time.second());
    let past = SignedDuration::from_secs(within % seconds)
        + SignedDuration::from_nanos(i64::from(time.subsec_nanosecond()));
    time.checked_sub(past).ok()
}

/// Parses a Go duration such as `1h30m`, raising it to at least one second.
fn duration(text: &str) -> Option<SignedDuration> {
    let plain = text.bytes().all(|b| b.is_ascii_digit() || matches!(b, b'h' | b'm' | b's' | b'.'));
    let parsed: SignedDuration = text.parse().ok().filter(|_| plain)?;
    Some(parsed.max(SignedDuration::from_secs(1)))
}

fn field(text: &str, bounds: (u32, u32), names: &[&str]) -> Result<Field, ScheduleError> {
    let mut field = Field::default();
    for part in text.split(',') {
        let more = range(part, bounds, names)?;
        field.bits |= more.bits;
        field.is_star |= more.is_star;
    }
    Ok(field)
}

fn range(part: &str, (low, high): (u32, u32), names: &[&str]) -> Result<Field, ScheduleError> {
    let (span, step) = match part.split_once('/') {
        None => (part, None),
        Some((span, step)) => (span, Some(step)),
    };
    let stride: u32 = match step {
        None => 1,
        Some(text) => text.parse().map_err(|_| ScheduleError::Number(text.to_owned()))?,
    };
    if stride == 0 {
        return Err(ScheduleError::ZeroStep { part: part.to_owned() });
    }
    let is_star = matches!(span, "*" | "?");
    let number = |text: &str| -> Result<u32, ScheduleError> {
        let named = names.iter().position(|name| text.eq_ignore_ascii_case(name));
        // Names count from `low`: 1 for months, 0 for days of the week.
        match named.and_then(|at| u32::try_from(at).ok()) {
            Some(at) => Ok(at + low),
            None => text.parse().map_err(|_| ScheduleError::Number(text.to_owned())),
        }
    };
    let (first, last) = match span.split_once('-') {
        _ if is_star => (low, high),
        Some((first, last)) => (number(first)?, number(last)?),
        None if step.is_some() => (number(span)?, high),
        None => (number(span)?, number(span)?),
    };
    if first < low {
        return Err(ScheduleError::BelowMinimum { first, min: low, part: part.to_owned() });
    }
    if last > high {
        return Err(ScheduleError::AboveMaximum { last, max: high, part: part.to_owned() });
    }
    if first > last {
        return Err(ScheduleError::Reversed { first, last, part: part.to_owned() });
    }
    let stride = usize::try_from(stride).unwrap_or(usize::MAX);
    let bits = (first..=last).step_by(stride).fold(0, |bits, at| bits | 1 << at);
    Ok(Field { bits, is_star: is_star && stride == 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next `count` matches after `after` in time zone `zone`.
    fn times(schedule: &str, after: &str, zone: &str, count: usize) -> Vec<String> {
        let schedule = Schedule::parse(schedule).unwrap();
        let zone = TimeZone::get(zone).unwrap();
        let mut at: Timestamp = after.parse().unwrap();
        let mut found = Vec::new();
        while let (true, Some(next)) = (found.len() < count, schedule.next(at, &zone)) {
            found.push(next.to_string());
            at = next;
        }
        found
    }

    #[test]
    fn parses_and_validates_schedules() {
        for good in [
            "* * * * *",
            "17 3 * * 2",
            "*/5 0-6,12 1 jan-mar MON",
            "@daily",
            "@every 1h30m",
            "0 0 ? * *",
            "TZ=UTC 1 * * * *",
        ] {
            assert!(Schedule::parse(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "* * * *",
            "61 * * * *",
            "* 24 * * *",
            "*/0 * * * *",
            "5-1 * * * *",
            "x * * * *",
            "@never",
            "@every day",
            "* * 0 * *",
            "* * * 13 *",
            "* * * * 7",
        ] {
            assert!(Schedule::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn error_messages_match_kubernetes() {
        let rows = [
            ("TZ=Mars * * * * *", "provided bad location Mars: unknown time zone Mars"),
            ("@never", "unrecognized descriptor: @never"),
            ("1  2", "expected exactly 5 fields, found 2: [1 2]"),
            ("x * * * *", "failed to parse int from x"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("* * 0-2 * *", "beginning of range (0) below minimum (1): 0-2"),
            ("1-61 * * * *", "end of range (61) above maximum (59): 1-61"),
            ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
        ];
        for (text, message) in rows {
            assert_eq!(Schedule::parse(text).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn the_next_times_match_every_field() {
        let table: &[(&str, &[&str])] = &[
            ("*/20 * * * *", &["2026-01-01T00:20:00Z", "2026-01-01T00:40:00Z", "2026-01-01T01:00:00Z"]),
            ("50/4 * * * *", &["2026-01-01T00:50:00Z", "2026-01-01T00:54:00Z", "2026-01-01T00:58:00Z"]),
            ("0 0 29 2 *", &["2028-02-29T00:00:00Z"]),
            ("0 0 30 2 *", &[]),
            // If both day of month and day of week are set, either may match.
            ("0 0 3 * fri", &["2026-01-02T00:00:00Z", "2026-01-03T00:00:00Z", "2026-01-09T00:00:00Z"]),
            ("0 0 */2 * fri", &["2026-01-02T00:00:00Z", "2026-01-03T00:00:00Z"]),
            ("0 12 * mar sun", &["2026-03-01T12:00:00Z", "2026-03-08T12:00:00Z"]),
            ("@monthly", &["2026-02-01T00:00:00Z"]),
            ("@every 90m", &["2026-01-01T01:30:10Z", "2026-01-01T03:00:10Z"]),
        ];
        for (schedule, expected) in table {
            let found = times(schedule, "2026-01-01T00:00:10.5Z", "UTC", expected.len().max(1));
            assert_eq!(found, *expected, "{schedule}");
        }
    }

    #[test]
    fn finds_last_schedule_time_after_any_gap() {
        let table = [
            ("* * * * *", "2026-01-01T00:00:00Z", Some("2026-06-01T12:00:00Z")),
            ("30 6 * * *", "2026-01-01T00:00:00Z", Some("2026-06-01T06:30:00Z")),
            ("0 0 1 1 *", "2016-01-01T00:00:00Z", Some("2026-01-01T00:00:00Z")),
            ("0 0 1 1 *", "2026-01-01T00:00:00Z", None),
            ("0 0 29 2 *", "2020-03-01T00:00:00Z", Some("2024-02-29T00:00:00Z")),
            ("@every 7h", "2026-05-31T12:00:00Z", Some("2026-06-01T09:00:00Z")),
        ];
        for (schedule, after, expected) in table {
            let until = "2026-06-01T12:00:30Z".parse().unwrap();
            let found =
                Schedule::parse(schedule).unwrap().last(after.parse().unwrap(), until, &TimeZone::UTC);
            assert_eq!(found.map(|at| at.to_string()).as_deref(), expected, "{schedule}");
        }
    }

    #[test]
    fn handles_daylight_saving_transitions() {
        // In 2026 Berlin goes from 02:00 to 03:00 on March 29, and back on October 25.
        let skipped = times("30 2 * * *", "2026-03-28T12:00:00Z", "Europe/Berlin", 1);
        assert_eq!(skipped, ["2026-03-30T00:30:00Z"]);
        let hourly = times("0 * * * *", "2026-10-24T23:30:00Z", "Europe/Berlin", 3);
        assert_eq!(hourly, ["2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z", "2026-10-25T02:00:00Z"]);
        let daily = times("0 9 * * *", "2026-07-01T00:00:00Z", "Asia/Kolkata", 1);
        assert_eq!(daily, ["2026-07-01T03:30:00Z"]);
    }
}
