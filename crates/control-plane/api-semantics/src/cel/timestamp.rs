//! Timestamps as values of expressions, and the text of durations.

use std::fmt;

use coracle_api::time::UtcTime;
use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// The start of the year 1, which is the earliest timestamp.
const SECONDS_MIN: i64 = -62_135_596_800;
pub(super) const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// A point in time. Its offset matters only when it is formatted.
#[derive(Clone, Copy, Debug)]
pub struct Timestamp {
    pub(super) utc: UtcTime,
    offset_minutes: i64,
}

impl Timestamp {
    /// Parses an RFC 3339 time.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let utc = UtcTime::parse(text)?;
        let offset = if text.ends_with('Z') {
            None
        } else {
            text.rfind(['+', '-']).and_then(|start| text.get(start..))
        };
        Some(Self { utc, offset_minutes: offset.and_then(parse_offset).unwrap_or_default() })
    }

    pub(super) fn from_seconds(seconds: i64) -> Option<Self> {
        let utc = UtcTime::from_unix(SignedDuration::from_secs(seconds))?;
        Some(Self { utc, offset_minutes: 0 }).filter(Self::is_in_range)
    }

    pub(super) fn is_in_range(&self) -> bool {
        self.seconds() >= SECONDS_MIN
    }

    /// The seconds since the Unix epoch, rounded down.
    pub(super) fn seconds(&self) -> i64 {
        let elapsed = self.utc.to_unix();
        elapsed.as_secs() - i64::from(elapsed.subsec_nanos() < 0)
    }

    pub(super) fn plus(self, span: SignedDuration) -> Option<Self> {
        let utc = UtcTime::from_unix(self.utc.to_unix().checked_add(span)?)?;
        Some(Self { utc, ..self }).filter(Self::is_in_range)
    }

    pub(super) fn local(self, offset_seconds: i64) -> Option<DateTime> {
        let elapsed = self.utc.to_unix().checked_add(SignedDuration::from_secs(offset_seconds))?;
        UNIX_EPOCH.checked_add(elapsed).ok()
    }

    /// Returns the offset in seconds of a zone, which is a name or a text such as `+02:00`.
    pub(super) fn offset_in(self, zone: &str) -> Option<i64> {
        match zone {
            "" | "UTC" => Some(0),
            _ if zone.contains(':') => parse_offset(zone).map(|minutes| minutes * 60),
            _ => Some(TimeZone::get(zone).ok()?.to_offset(self.utc.to_timestamp()).seconds().into()),
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let local = self.local(self.offset_minutes * 60).unwrap_or(DateTime::MAX);
        let minutes = self.offset_minutes.abs();
        match self.offset_minutes {
            0 => write!(f, "{local}Z"),
            ..0 => write!(f, "{local}-{:02}:{:02}", minutes / 60, minutes % 60),
            _ => write!(f, "{local}+{:02}:{:02}", minutes / 60, minutes % 60),
        }
    }
}

pub(super) fn format_duration(nanos: i64) -> String {
    let seconds = (nanos / NANOS_PER_SECOND) as f64 + (nanos % NANOS_PER_SECOND) as f64 / 1e9;
    format!("{seconds}s")
}

/// Parses an offset such as `-02:30` into minutes.
fn parse_offset(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':')?;
    let hours = i64::from(hours.parse::<i32>().ok()?);
    let minutes = i64::from(minutes.parse::<i32>().ok()?);
    Some(if text.starts_with('-') { hours * 60 - minutes } else { hours * 60 + minutes })
}
