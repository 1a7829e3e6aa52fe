//! CEL standard functions that the evaluator lacks or implements differently, and the helpers that macros and
//! [`super::lower`] need.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use cel::extractors::{Arguments, This};
use cel::objects::{Key, Opaque, OptionalValue, Value};
use cel::{Context, ExecutionError, FunctionContext, ResolveResult};
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, Zoned};

use super::formats;
use super::macros::{call, ident};

/// Types that expressions can name.
const TYPES: [&str; 13] = [
    "bool",
    "bytes",
    "double",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "int",
    "list",
    "map",
    "null_type",
    "optional_type",
    "string",
    "type",
    "uint",
];
/// The decimal exponents for which a double is formatted without scientific notation.
const PLAIN_EXPONENTS: std::ops::Range<i32> = -4..6;

/// A type as a value.
#[derive(Debug, PartialEq, Eq)]
struct TypeName(String);

impl Opaque for TypeName {
    fn runtime_type_name(&self) -> &str {
        "type"
    }
}

/// Adds the functions and the names of types.
pub(super) fn register(context: &mut Context<'_>) {
    for name in TYPES {
        context.add_variable_from_value(name, type_value(name));
    }
    context.add_variable_from_value("duration", type_value("google.protobuf.Duration"));
    context.add_variable_from_value("timestamp", type_value("google.protobuf.Timestamp"));
    context.add_function("type", |This(value): This<Value>| -> ResolveResult {
        Ok(type_value(match &value {
            Value::Bool(_) => "bool",
            Value::Bytes(_) => "bytes",
            Value::Duration(_) => "google.protobuf.Duration",
            Value::Float(_) => "double",
            Value::Function(..) => "function",
            Value::Int(_) => "int",
            Value::List(_) => "list",
            Value::Map(_) => "map",
            Value::Null => "null_type",
            Value::Opaque(value) => value.runtime_type_name(),
            Value::String(_) => "string",
            Value::Timestamp(_) => "google.protobuf.Timestamp",
            Value::UInt(_) => "uint",
        }))
    });
    context.add_function("dyn", |This(value): This<Value>| -> ResolveResult { Ok(value) });
    context.add_function("@equals", |one: Value, other: Value| one == other);
    context.add_function("@string", string);
    context.add_function("bool", boolean);
    context.add_function("bytes", bytes);
    context.add_function("replace", replace);
    context.add_function("size", size);
    context.add_function("int", int);
    context.add_function("timestamp", timestamp);
    context.add_function("duration", duration);
    context.add_function("format.named", named_format);
    context.add_function("optional.unwrap", unwrap);
    context.add_function("unwrapOpt", unwrap);
    context.add_function("@items", items);
    context.add_function("@optional", first);
    context.add_function("@flatOptional", first);
    context.add_function("@entries", entries);
    context.add_function("@mapInsert", insert);
    context.add_function("@sortByAssociatedKeys", sort_by_keys);
    register_time_accessors(context);
}

fn type_value(name: &str) -> Value {
    Value::Opaque(Arc::new(TypeName(name.to_owned())))
}

fn boolean(This(value): This<Value>) -> ResolveResult {
    let is_true = match &value {
        Value::Bool(flag) => Some(*flag),
        Value::String(text) => match text.as_str() {
            "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
            "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
            _ => None,
        },
        _ => None,
    };
    is_true.map(Value::Bool).ok_or_else(|| {
        ExecutionError::function_error("bool", "type conversion error from 'string' to 'bool'")
    })
}

fn bytes(This(value): This<Value>) -> ResolveResult {
    match value {
        Value::Bytes(_) => Ok(value),
        Value::String(text) => Ok(Value::Bytes(Arc::new(text.as_bytes().to_vec()))),
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

/// A negative limit replaces all occurrences.
fn replace(This(text): This<Arc<String>>, Arguments(args): Arguments) -> ResolveResult {
    let (old, new, limit) = match &args[..] {
        [Value::String(old), Value::String(new)] => (old, new, -1),
        [Value::String(old), Value::String(new), Value::Int(limit)] => (old, new, *limit),
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    Ok(text.replacen(old.as_str(), new, usize::try_from(limit).unwrap_or(usize::MAX)).into())
}

fn size(This(value): This<Value>) -> ResolveResult {
    let count = match &value {
        Value::Bytes(bytes) => bytes.len(),
        Value::List(items) => items.len(),
        Value::Map(map) => map.map.len(),
        Value::String(text) => text.chars().count(),
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    Ok(Value::Int(count as i64))
}

fn int(context: &FunctionContext, This(value): This<Value>) -> ResolveResult {
    match value {
        Value::Timestamp(moment) => Ok(Value::Int(moment.timestamp())),
        Value::Duration(span) => {
            span.num_nanoseconds().map(Value::Int).ok_or_else(|| context.error("integer overflow"))
        }
        value => cel::functions::int(context, This(value)),
    }
}

fn timestamp(This(value): This<Value>) -> ResolveResult {
    match value {
        Value::Timestamp(_) => Ok(value),
        Value::String(text) => formats::timestamp(&text),
        Value::Int(seconds) => {
            let moment = Timestamp::from_second(seconds);
            let moment = moment.map_err(|_| ExecutionError::function_error("timestamp", "range error"))?;
            cel::functions::timestamp(Arc::new(moment.to_string()))
        }
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

fn duration(This(value): This<Value>) -> ResolveResult {
    match value {
        Value::Duration(_) => Ok(value),
        Value::String(text) => formats::duration(&text),
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

fn string(context: &FunctionContext, This(value): This<Value>) -> ResolveResult {
    let text = match &value {
        Value::String(_) => return Ok(value),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(number) => number.to_string(),
        Value::UInt(number) => number.to_string(),
        Value::Float(number) => format_double(*number),
        Value::Duration(span) => {
            let seconds = span.num_seconds() as f64 + f64::from(span.subsec_nanos()) / 1e9;
            format!("{seconds}s")
        }
        Value::Timestamp(moment) => trim_rfc3339(&moment.to_rfc3339()),
        _ => {
            // IP addresses and the like have their own overload, registered as `string`.
            let mut scope = context.ptx.new_inner_scope();
            scope.add_variable_from_value("@value", value);
            return scope.resolve(&call("string", vec![ident("@value")]));
        }
    };
    Ok(text.into())
}

/// Formats a double as Go does: in scientific notation if it is very large or small.
fn format_double(number: f64) -> String {
    if !number.is_finite() {
        let name = match number {
            f64::INFINITY => "+Inf",
            f64::NEG_INFINITY => "-Inf",
            _ => "NaN",
        };
        return name.to_owned();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific.as_str(), "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if PLAIN_EXPONENTS.contains(&exponent) {
        return number.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{mantissa}e{sign}{:02}", exponent.abs())
}

/// Trims trailing fractional zeros from an RFC 3339 time, and writes UTC as `Z`.
fn trim_rfc3339(time: &str) -> String {
    let (moment, zone) = time.split_at(time.len().saturating_sub("+00:00".len()));
    let moment =
        if moment.contains('.') { moment.trim_end_matches('0').trim_end_matches('.') } else { moment };
    format!("{moment}{}", if zone == "+00:00" { "Z" } else { zone })
}

/// `format.named`: looks up a format by name and returns an optional.
fn named_format(context: &FunctionContext, name: Arc<String>) -> ResolveResult {
    let found = context.ptx.resolve(&call(&format!("format.{name}"), Vec::new()));
    Ok(super::optional(found.ok()))
}

/// Returns the values of a list of optionals.
fn unwrap(This(value): This<Value>) -> ResolveResult {
    let Value::List(optionals) = &value else { return Err(ExecutionError::NoSuchOverload) };
    let mut present = Vec::new();
    for optional in optionals.iter() {
        present.extend(<&OptionalValue>::try_from(optional)?.value().cloned());
    }
    Ok(Value::List(Arc::new(present)))
}

/// Converts an optional to a list of zero or one items.
fn items(This(value): This<Value>) -> ResolveResult {
    let present = <&OptionalValue>::try_from(&value)?.value().cloned();
    Ok(Value::List(Arc::new(present.into_iter().collect())))
}

/// Returns the first item of a list as an optional, flattening a nested optional.
fn first(This(value): This<Value>) -> ResolveResult {
    let Value::List(items) = &value else { return Err(ExecutionError::NoSuchOverload) };
    Ok(match items.first() {
        Some(found @ Value::Opaque(of)) if of.runtime_type_name() == "optional_type" => found.clone(),
        found => super::optional(found.cloned()),
    })
}

/// Returns the `[index, item]` pairs of a list or the `[key, value]` pairs of a map.
fn entries(This(value): This<Value>) -> ResolveResult {
    let pair = |key: Value, value: &Value| Value::List(Arc::new(vec![key, value.clone()]));
    let pairs: Vec<Value> = match &value {
        Value::List(items) => (0..).zip(items.iter()).map(|(at, item)| pair(Value::Int(at), item)).collect(),
        Value::Map(map) => map.map.iter().map(|(key, value)| pair(key.into(), value)).collect(),
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    Ok(Value::List(Arc::new(pairs)))
}

/// A map with one more entry, or with those of another map.
fn insert(Arguments(args): Arguments) -> ResolveResult {
    let (map, more) = match &args[..] {
        [Value::Map(map), key, value] => {
            let key: Result<Key, Value> = key.clone().try_into();
            (map, vec![(key.map_err(ExecutionError::UnsupportedKeyType)?, value.clone())])
        }
        [Value::Map(map), Value::Map(more)] => {
            (map, more.map.iter().map(|(key, value)| (key.clone(), value.clone())).collect())
        }
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    let mut merged: HashMap<Key, Value> = (*map.map).clone();
    for (key, value) in more {
        let shown = key.to_string();
        if merged.insert(key, value).is_some() {
            return Err(ExecutionError::function_error("insert", format!("key {shown} already exists")));
        }
    }
    Ok(merged.into())
}

fn sort_by_keys(Arguments(args): Arguments) -> ResolveResult {
    let [Value::List(items), Value::List(keys)] = &args[..] else {
        return Err(ExecutionError::NoSuchOverload);
    };
    let mut all: Vec<(&Value, &Value)> = keys.iter().zip(items.iter()).collect();
    let mut are_comparable = true;
    all.sort_by(|(one, _), (other, _)| {
        one.partial_cmp(other).unwrap_or_else(|| {
            are_comparable = false;
            Ordering::Equal
        })
    });
    if !are_comparable {
        return Err(ExecutionError::NoSuchOverload);
    }
    Ok(Value::List(Arc::new(all.into_iter().map(|(_, item)| item.clone()).collect())))
}

/// Extracts one component of a timestamp.
type TimeAccessor = fn(&Zoned) -> i64;

/// Registers the accessors of timestamps, which take an optional time zone, and of durations.
fn register_time_accessors(context: &mut Context<'_>) {
    let parts: [(&'static str, TimeAccessor); 10] = [
        ("getFullYear", |at| at.year().into()),
        ("getMonth", |at| i64::from(at.month()) - 1),
        ("getDate", |at| at.day().into()),
        ("getDayOfMonth", |at| i64::from(at.day()) - 1),
        ("getDayOfWeek", |at| at.weekday().to_sunday_zero_offset().into()),
        ("getDayOfYear", |at| i64::from(at.day_of_year()) - 1),
        ("getHours", |at| at.hour().into()),
        ("getMinutes", |at| at.minute().into()),
        ("getSeconds", |at| at.second().into()),
        ("getMilliseconds", |at| at.millisecond().into()),
    ];
    for (name, read) in parts {
        context.add_function(name, move |This(value): This<Value>, Arguments(args): Arguments| {
            let number = match (&value, &args[..]) {
                (Value::Duration(span), []) => match name {
                    "getHours" => span.num_hours(),
                    "getMinutes" => span.num_minutes(),
                    "getSeconds" => span.num_seconds(),
                    "getMilliseconds" => span.num_milliseconds(),
                    _ => return Err(ExecutionError::NoSuchOverload),
                },
                (Value::Timestamp(moment), args) => {
                    let zone = match args {
                        [] => Some(TimeZone::UTC),
                        [Value::String(name)] => zone(name),
                        _ => None,
                    };
                    let nanoseconds = i32::try_from(moment.timestamp_subsec_nanos()).unwrap_or_default();
                    let at = Timestamp::new(moment.timestamp(), nanoseconds).ok();
                    let at = at.zip(zone).map(|(at, zone)| at.to_zoned(zone));
                    read(&at.ok_or_else(|| {
                        ExecutionError::function_error(name, "invalid timestamp or time zone")
                    })?)
                }
                _ => return Err(ExecutionError::NoSuchOverload),
            };
            Ok(Value::Int(number))
        });
    }
}

fn offset(seconds: i32) -> Option<TimeZone> {
    Offset::from_seconds(seconds).ok().map(TimeZone::fixed)
}

/// Parses a time zone name or a UTC offset such as `+02:00`.
fn zone(name: &str) -> Option<TimeZone> {
    let Some((hours, minutes)) = name.split_once(':') else { return TimeZone::get(name).ok() };
    let (hours, is_behind) = match hours.strip_prefix('-') {
        Some(hours) => (hours, true),
        None => (hours.strip_prefix('+').unwrap_or(hours), false),
    };
    let seconds = i32::from(hours.parse::<u8>().ok()?) * 3600 + i32::from(minutes.parse::<u8>().ok()?) * 60;
    offset(if is_behind { -seconds } else { seconds })
}
