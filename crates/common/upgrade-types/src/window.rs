//! Maintenance windows: recurring periods of local time in which machines may restart.

use jiff::civil::{Time, Weekday};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A recurring period in which machines may restart. They download the release at any time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Window {
    /// When the window opens, as HH:MM.
    pub start: String,
    /// When the window closes, as HH:MM. A time that is not after the start is on the next day.
    pub end: String,
    /// The days on which the window opens. The default is every day.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub days: Vec<Day>,
    /// An IANA time zone, such as Europe/Berlin. The default is UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
}

/// A day of the week.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the names explain themselves")]
pub enum Day {
    Mon,
    Tue,
    Wed,
    Thu,
    Fri,
    Sat,
    Sun,
}

/// One occurrence of a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Opening {
    /// The first instant in the window.
    pub start: Timestamp,
    /// The first instant after it.
    pub end: Timestamp,
}

impl Window {
    /// Returns the occurrence that contains `now`, or else the next one.
    ///
    /// # Errors
    /// A description of the invalid field.
    pub fn opening(&self, now: Timestamp) -> Result<Opening, String> {
        let start = parse_time(&self.start)?;
        let end = parse_time(&self.end)?;
        let name = self.time_zone.as_deref().unwrap_or("UTC");
        let zone = TimeZone::get(name).map_err(|_| {
            format!("invalid time zone {name:?}: expected an IANA name such as Europe/Berlin")
        })?;

        let today = zone.to_datetime(now).date();
        let on_day = |offset: i32| {
            let first = today.checked_add(offset.days()).ok()?;
            let last = if end > start { first } else { first.tomorrow().ok()? };
            let opening = Opening {
                start: zone.to_timestamp(first.to_datetime(start)).ok()?,
                end: zone.to_timestamp(last.to_datetime(end)).ok()?,
            };
            // A change to daylight saving time can skip the whole window.
            let is_usable = opening.end > now && opening.end > opening.start;
            (is_usable && self.opens_on(first.weekday())).then_some(opening)
        };
        (-1..=14).find_map(on_day).ok_or_else(|| "the window never opens".to_owned())
    }

    fn opens_on(&self, weekday: Weekday) -> bool {
        self.days.is_empty() || self.days.iter().any(|day| *day as i8 == weekday.to_monday_zero_offset())
    }
}

fn parse_time(text: &str) -> Result<Time, String> {
    Time::strptime("%H:%M", text).map_err(|_| format!("invalid time {text:?}: expected HH:MM"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_current_or_next_opening() {
        // 2027-03-27 is a Saturday. Berlin skips from 02:00 to 03:00 on the next day.
        for (times, days, zone, now, start, end) in [
            ("02:00-04:00", &[][..], "UTC", "26T01:59", "26T02:00", "26T04:00"),
            ("02:00-04:00", &[], "UTC", "26T03:59", "26T02:00", "26T04:00"),
            ("02:00-04:00", &[], "UTC", "26T04:00", "27T02:00", "27T04:00"),
            ("22:00-02:00", &[Day::Fri], "UTC", "27T01:00", "26T22:00", "27T02:00"),
            ("00:00-00:00", &[Day::Sun], "UTC", "22T00:00", "28T00:00", "29T00:00"),
            ("02:00-03:00", &[], "Europe/Berlin", "27T00:00", "27T01:00", "27T02:00"),
            ("02:00-03:00", &[], "Europe/Berlin", "27T12:00", "29T00:00", "29T01:00"),
        ] {
            let at = |time: &str| format!("2027-03-{time}Z").parse::<Timestamp>().unwrap();
            let window = Window {
                start: times[..5].into(),
                end: times[6..].into(),
                days: days.to_vec(),
                time_zone: Some(zone.into()),
            };
            assert_eq!(window.opening(at(now)), Ok(Opening { start: at(start), end: at(end) }), "{window:?}");
        }
    }
}
