//! The functions of timestamps and durations.

use cel::common::ast::operators::{ADD, SUBSTRACT};
use jiff::SignedDuration;
use jiff::civil::DateTime;

use super::NO_OVERLOAD;
use super::operators::to_i64;
use crate::cel::error::EvaluationError;
use crate::cel::timestamp::{NANOS_PER_SECOND, Timestamp};
use crate::cel::value::{Outcome, Value};

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    match (name, arguments) {
        (
            ADD,
            [Value::Timestamp(timestamp), Value::Duration(nanos)]
            | [Value::Duration(nanos), Value::Timestamp(timestamp)],
        ) => plus(*timestamp, SignedDuration::from_nanos(*nanos)),
        (SUBSTRACT, [Value::Timestamp(timestamp), Value::Duration(nanos)]) => {
            plus(*timestamp, -SignedDuration::from_nanos(*nanos))
        }
        (SUBSTRACT, [Value::Timestamp(one), Value::Timestamp(other)]) => {
            to_i64(one.utc.to_unix().as_nanos().checked_sub(other.utc.to_unix().as_nanos()))
                .map(Value::Duration)
        }
        ("getHours", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / (3600 * NANOS_PER_SECOND))),
        ("getMinutes", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / (60 * NANOS_PER_SECOND))),
        ("getSeconds", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / NANOS_PER_SECOND)),
        ("getMilliseconds", [Value::Duration(nanos)]) => Ok(Value::Int(nanos / 1_000_000)),
        (_, [Value::Timestamp(timestamp)]) => component(name, *timestamp, "UTC"),
        (_, [Value::Timestamp(timestamp), Value::String(zone)]) => component(name, *timestamp, zone),
        _ => NO_OVERLOAD,
    }
}

fn plus(timestamp: Timestamp, span: SignedDuration) -> Outcome {
    timestamp.plus(span).map(Value::Timestamp).ok_or_else(overflow)
}

pub(super) fn overflow() -> EvaluationError {
    "timestamp overflow".to_owned().into()
}

fn component(name: &str, timestamp: Timestamp, zone: &str) -> Outcome {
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
    let offset = timestamp.offset_in(zone).ok_or_else(|| format!("unknown time zone {zone}"))?;
    timestamp.local(offset).map(read).map(Value::Int).ok_or_else(overflow)
}
