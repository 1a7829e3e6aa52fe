//! Converts a guest's parameters to PostgreSQL's types, with Spin's mapping.

use std::fmt::Display;

use bytes::BytesMut;
use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use uuid::Uuid;

use super::types::{Interval, ParameterValue, RangeBoundKind};
use crate::rows::ITEM_BYTES;

pub(super) type Parameter = Box<dyn ToSql + Sync + Send>;
pub(super) type BoxError = Box<dyn std::error::Error + Sync + Send>;
/// One end of a range; `None` if it is unbounded.
pub(super) type Bound<T> = Option<(T, RangeBoundKind)>;

/// The memory of an array's element besides its text, in bytes.
const ELEMENT_BYTES: usize = 24;

/// Converts a parameter. Whether the statement accepts its type is checked when it is sent.
pub(super) fn parameter(value: ParameterValue) -> Result<Parameter, BoxError> {
    Ok(match value {
        ParameterValue::Boolean(value) => boxed(value),
        ParameterValue::Int8(value) => boxed(value),
        ParameterValue::Int16(value) => boxed(value),
        ParameterValue::Int32(value) => boxed(value),
        ParameterValue::Int64(value) => boxed(value),
        ParameterValue::Floating32(value) => boxed(value),
        ParameterValue::Floating64(value) => boxed(value),
        ParameterValue::Str(value) => boxed(value),
        ParameterValue::Binary(value) => boxed(value),
        ParameterValue::Date((year, month, day)) => boxed(date(year, month, day)?),
        ParameterValue::Time((hour, minute, second, nanos)) => boxed(time(hour, minute, second, nanos)?),
        ParameterValue::Datetime((year, month, day, hour, minute, second, nanos)) => {
            boxed(DateTime::from_parts(date(year, month, day)?, time(hour, minute, second, nanos)?))
        }
        ParameterValue::Timestamp(seconds) => boxed(Timestamp::from_second(seconds)?),
        ParameterValue::Uuid(text) => boxed(Uuid::parse_str(&text)?),
        ParameterValue::Jsonb(json) => literal(Type::JSONB, String::from_utf8(json)?),
        ParameterValue::Decimal(text) => literal(Type::NUMERIC, decimal(text)?),
        ParameterValue::RangeInt32((lower, upper)) => literal(Type::INT4_RANGE, range(lower, upper)),
        ParameterValue::RangeInt64((lower, upper)) => literal(Type::INT8_RANGE, range(lower, upper)),
        ParameterValue::RangeDecimal((lower, upper)) => {
            literal(Type::NUM_RANGE, range(decimal_bound(lower)?, decimal_bound(upper)?))
        }
        ParameterValue::ArrayInt32(values) => boxed(values),
        ParameterValue::ArrayInt64(values) => boxed(values),
        ParameterValue::ArrayStr(values) => boxed(values),
        ParameterValue::ArrayDecimal(values) => {
            let texts = values.into_iter().map(|value| value.map_or_else(|| Ok("NULL".to_owned()), decimal));
            literal(Type::NUMERIC_ARRAY, format!("{{{}}}", texts.collect::<Result<Vec<_>, _>>()?.join(",")))
        }
        ParameterValue::Interval(Interval { micros, days, months }) => {
            let bytes =
                [&micros.to_be_bytes()[..], &days.to_be_bytes()[..], &months.to_be_bytes()[..]].concat();
            boxed(Encoded::Value(Type::INTERVAL, Format::Binary, bytes))
        }
        ParameterValue::DbNull => boxed(Encoded::Null),
    })
}

/// The memory of a parameter.
pub(super) fn memory_bytes(value: &ParameterValue) -> usize {
    let content = match value {
        ParameterValue::Str(text) | ParameterValue::Uuid(text) | ParameterValue::Decimal(text) => text.len(),
        ParameterValue::Binary(bytes) | ParameterValue::Jsonb(bytes) => bytes.len(),
        ParameterValue::RangeDecimal((lower, upper)) => {
            lower.iter().chain(upper).map(|(text, _)| text.len()).sum()
        }
        ParameterValue::ArrayInt32(values) => values.len() * ELEMENT_BYTES,
        ParameterValue::ArrayInt64(values) => values.len() * ELEMENT_BYTES,
        ParameterValue::ArrayStr(values) | ParameterValue::ArrayDecimal(values) => {
            values.len() * ELEMENT_BYTES + values.iter().flatten().map(String::len).sum::<usize>()
        }
        _ => 0,
    };
    ITEM_BYTES + content
}

fn boxed(value: impl ToSql + Sync + Send + 'static) -> Parameter {
    Box::new(value)
}

/// A value that the server parses.
fn literal(kind: Type, text: String) -> Parameter {
    boxed(Encoded::Value(kind, Format::Text, text.into_bytes()))
}

fn date(year: i32, month: u8, day: u8) -> Result<Date, BoxError> {
    Ok(Date::new(year.try_into()?, month.try_into()?, day.try_into()?)?)
}

fn time(hour: u8, minute: u8, second: u8, nanos: u32) -> Result<Time, BoxError> {
    Ok(Time::new(hour.try_into()?, minute.try_into()?, second.try_into()?, nanos.try_into()?)?)
}

/// Checks that `text` is one number, so that it can be part of an array or range literal.
fn decimal(text: String) -> Result<String, BoxError> {
    if text.parse::<f64>().is_ok() { Ok(text) } else { Err("invalid decimal: expected a number".into()) }
}

fn decimal_bound(bound: Bound<String>) -> Result<Bound<String>, BoxError> {
    bound.map(|(text, kind)| decimal(text).map(|text| (text, kind))).transpose()
}

fn range<T: Display>(lower: Bound<T>, upper: Bound<T>) -> String {
    let lower = match lower {
        Some((value, RangeBoundKind::Inclusive)) => format!("[{value}"),
        Some((value, RangeBoundKind::Exclusive)) => format!("({value}"),
        None => "(".to_owned(),
    };
    match upper {
        Some((value, RangeBoundKind::Inclusive)) => format!("{lower},{value}]"),
        Some((value, RangeBoundKind::Exclusive)) => format!("{lower},{value})"),
        None => format!("{lower},)"),
    }
}

/// A value that tokio-postgres has no type for.
#[derive(Debug)]
enum Encoded {
    /// Unlike `None`, this is valid for every type.
    Null,
    Value(Type, Format, Vec<u8>),
}

impl ToSql for Encoded {
    fn to_sql(&self, expected: &Type, output: &mut BytesMut) -> Result<IsNull, BoxError> {
        let Self::Value(kind, _, bytes) = self else { return Ok(IsNull::Yes) };
        let is_json = *kind == Type::JSONB && *expected == Type::JSON;
        if kind != expected && !is_json {
            return Err(format!("expected {expected}, but got {kind}").into());
        }
        output.extend_from_slice(bytes);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        if let Self::Value(_, format, _) = self { *format } else { Format::Binary }
    }

    to_sql_checked!();
}
