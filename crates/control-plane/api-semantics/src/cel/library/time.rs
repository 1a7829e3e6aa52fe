//! Timestamps and durations.

use std::fmt;

use cel::common::ast::operators::{ADD, SUBSTRACT};
use coracle_api::time::UtcTime;
use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::NO_OVERLOAD;
use super::operators::to_i64;
use crate::cel::error::EvaluationError;
use crate::cel::value::{Outcome, Value};

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// The start of the year 1, which is the earliest timestamp.
const SECONDS_MIN: i64 = -62_135_596_800;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// A point in time. Its offset matters only when it is formatted.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub(in crate::cel) utc: UtcTime,
    offset_minutes: i64,
}

impl Moment {
    /// Parses an RFC 3339 time.
    pub(in crate::cel) fn parse(text: &str) -> Option<Self> {
        let utc = UtcTime::parse(text)?;
        let offset =
            text.rfind(['+', '-']).and_then(|start| text.get(start..)).filter(|_| !text.ends_with('Z'));
        Some(Self { utc, offset_minutes: offset.and_then(parse_offset).unwrap_or_default() })
    }

    pub(in crate::cel) fn from_seconds(seconds: i64) -> Option<Self> {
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

    fn plus(self, span: SignedDuration) -> Outcome {
        let utc = self.utc.to_unix().checked_add(span).and_then(UtcTime::from_unix);
        let moment = utc.map(|utc| Self { utc, ..self }).filter(Self::is_in_range);
        moment.map(Value::Timestamp).ok_or_else(overflow)
    }

    fn local(self, offset_seconds: i64) -> Option<DateTime> {
        let elapsed = self.utc.to_unix().checked_add(SignedDuration::from_secs(offset_seconds))?;
        UNIX_EPOCH.checked_add(elapsed).ok()
    }

    /// Returns the offset in seconds of a zone, which is a name or a text such as `+02:00`.
    fn offset_in(self, zone: &str) -> Option<i64> {
        match zone {
            "" | "UTC" => Some(0),
            _ if zone.contains(':') => parse_offset(zone).map(|minutes| minutes * 60),
            _ => Some(TimeZone::get(zone).ok()?.to_offset(self.utc.to_timestamp()).seconds().into()),
        }
    }
}

impl fmt::Display for Moment {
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

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    match (name, arguments) {
        (
            ADD,
            [Value::Timestamp(moment), Value::Duration(nanos)]
            | [Value::Duration(nanos), Value::Timestamp(moment)],
        ) => moment.plus(SignedDuration::from_nanos(*nanos)),
        (SUBSTRACT, [Value::Timestamp(moment), Value::Duration(nanos)]) => {
            moment.plus(-SignedDuration::from_nanos(*nanos))
        }
        (SUBSTRACT, [Value::Timestamp(one), Value::Timestamp(other)]) => {
            to_i64(one.utc.to_unix().as_nanos().checked_sub(other.utc.to_unix().as_nanos()))
                .map(Value::Duration)
        }
        ("getHours", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / (3600 * NANOS_PER_SECOND))),
        ("getMinutes", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / (60 * NANOS_PER_SECOND))),
        ("getSeconds", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / NANOS_PER_SECOND)),
        ("getMilliseconds", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / 1_000_000)),
        (_, [Value::Timestamp(moment)]) => component(name, *moment, "UTC"),
        (_, [Value::Timestamp(moment), Value::String(zone)]) => component(name, *moment, zone),
        _ => NO_OVERLOAD,
    }
}

pub(in crate::cel) fn format_duration(nanos: i64) -> String {
    let seconds = (nanos / NANOS_PER_SECOND) as f64 + (nanos % NANOS_PER_SECOND) as f64 / 1e9;
    format!("{seconds}s")
}

pub(super) fn overflow() -> EvaluationError {
    "timestamp overflow".to_owned().into()
}

fn component(name: &str, moment: Moment, zone: &str) -> Outcome {
    let read: fn(DateTime) -> i64 = match name {
        "getFullYear" => |at| at.year().into(),
        "getMonth" => |at| i64::from(at.month()) - 1,
        "getDate" => |at| at.day().into(),
        "getDayOfMonth" => |at| i64::from(at.day()) - 1,
        "getDayOfWeek" => |at| at.weekday().to_sunday_zero_offset().into(),
        "getDayOfYear" => |at| i64::from(at.day_of_year()) - 1,
        "getHours" => |at| at.hour().into(),
        "getMinutes" => |at| at.minute().into(),
        "getSeconds" => |at| at.second().into(),
        "getMilliseconds" => |at| at.millisecond().into(),
        _ => return NO_OVERLOAD,
    };
    let offset = moment.offset_in(zone).ok_or_else(|| format!("unknown time zone {zone}"))?;
    moment.local(offset).map(read).map(Value::Int).ok_or_else(overflow)
}

/// Parses an offset such as `-02:30` into minutes.
fn parse_offset(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':')?;
    let hours = i64::from(hours.parse::<i32>().ok()?);
    let minutes = i64::from(minutes.parse::<i32>().ok()?);
    Some(if text.starts_with('-') { hours * 60 - minutes } else { hours * 60 + minutes })
}
