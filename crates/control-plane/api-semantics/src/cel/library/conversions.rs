//! The functions that convert between types. Text has Go's syntax.

use std::sync::Arc;

use coracle_api::time::parse_duration_nanos;

use super::NO_OVERLOAD;
use super::operators::{signed, unsigned};
use crate::cel::equality::as_double;
use crate::cel::error::EvaluationError;
use crate::cel::timestamp::{Timestamp, format_duration};
use crate::cel::value::{Opaque, Outcome, Value};

/// The decimal exponents for which a double is formatted without scientific notation.
const PLAIN_EXPONENTS: std::ops::Range<i32> = -4..6;

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let [value] = arguments else { return NO_OVERLOAD };
    match (name, value) {
        ("type", _) => Ok(Value::Type(value.type_name())),
        ("dyn", _)
        | ("bool", Value::Bool(_))
        | ("bytes", Value::Bytes(_))
        | ("duration", Value::Duration(_))
        | ("string", Value::String(_))
        | ("timestamp", Value::Timestamp(_)) => Ok(value.clone()),
        ("bytes", Value::String(text)) => Ok(Value::Bytes(Arc::new(text.as_bytes().to_vec()))),
        ("bool" | "double" | "duration" | "int" | "timestamp" | "uint", Value::String(text)) => {
            parse(name, text).ok_or_else(|| conversion_error("string", name))
        }
        ("string", _) => to_text(value).map(Value::from),
        ("double", _) => as_double(value).map(Value::Double),
        ("int", Value::Int(_) | Value::Uint(_)) => signed(value.as_whole()),
        // Go rejects the smallest integer too.
        ("int", Value::Double(number)) => signed((*number > i64::MIN as f64).then_some(*number as i128)),
        ("int", Value::Duration(nanos)) => Ok(Value::Int(*nanos)),
        ("int", Value::Timestamp(moment)) => Ok(Value::Int(moment.seconds())),
        ("uint", Value::Int(_) | Value::Uint(_)) => unsigned(value.as_whole()),
        ("uint", Value::Double(number)) => unsigned((*number >= 0.0).then_some(*number as i128)),
        ("timestamp", Value::Int(seconds)) => {
            Timestamp::from_seconds(*seconds).map(Value::Timestamp).ok_or_else(super::time::overflow)
        }
        // The overload is declared, but always fails.
        ("duration", Value::Int(_)) => Err(conversion_error("int", name)),
        _ => NO_OVERLOAD,
    }
}

/// The function `string`.
pub(in crate::cel) fn to_text(value: &Value) -> Result<String, EvaluationError> {
    Ok(match (value, value.as_opaque()) {
        (Value::Bool(flag), _) => flag.to_string(),
        (Value::Int(number), _) => number.to_string(),
        (Value::Uint(number), _) => number.to_string(),
        (Value::Double(number), _) => format_double(*number),
        (Value::String(text), _) => text.to_string(),
        (Value::Bytes(bytes), _) => String::from_utf8(bytes.to_vec())
            .map_err(|_| "invalid UTF-8 in bytes, cannot convert to string".to_owned())?,
        (Value::Duration(nanos), _) => format_duration(*nanos),
        (Value::Timestamp(moment), _) => moment.to_string(),
        (_, Some(Opaque::Ip(address))) => address.to_string(),
        (_, Some(Opaque::Cidr(cidr))) => format!("{}/{}", cidr.address, cidr.bits),
        _ => return Err(EvaluationError::NoSuchOverload),
    })
}

fn parse(ty: &str, text: &str) -> Option<Value> {
    match (ty, text) {
        ("bool", "1" | "t" | "T" | "true" | "True" | "TRUE") => Some(true.into()),
        ("bool", "0" | "f" | "F" | "false" | "False" | "FALSE") => Some(false.into()),
        ("double", _) => {
            let number: f64 = text.parse().ok()?;
            let is_out_of_range = number.is_infinite() && text.bytes().any(|byte| byte.is_ascii_digit());
            (!is_out_of_range).then_some(Value::Double(number))
        }
        ("duration", _) => parse_duration_nanos(text).ok().map(Value::Duration),
        ("int", _) => text.parse().ok().map(Value::Int),
        ("timestamp", _) => Timestamp::parse(text).filter(Timestamp::is_in_range).map(Value::Timestamp),
        ("uint", _) if !text.starts_with('+') => text.parse().ok().map(Value::Uint),
        _ => None,
    }
}

fn conversion_error(from: &str, function: &str) -> EvaluationError {
    let to = match function {
        "duration" => "google.protobuf.Duration",
        "timestamp" => "google.protobuf.Timestamp",
        other => other,
    };
    format!("type conversion error from '{from}' to '{to}'").into()
}

/// Formats a double as Go does: in scientific notation if it is very large or small.
fn format_double(number: f64) -> String {
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        let name = match number {
            f64::INFINITY => "+Inf",
            f64::NEG_INFINITY => "-Inf",
            _ => "NaN",
        };
        return name.to_owned();
    };
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if PLAIN_EXPONENTS.contains(&exponent) {
        number.to_string()
    } else {
        format!("{mantissa}e{exponent:+03}")
    }
}
