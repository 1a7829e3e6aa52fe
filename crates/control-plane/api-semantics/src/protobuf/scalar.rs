//! Types that are plain values in JSON but messages on the wire: times, quantities, int-or-string and wrapped
//! string lists.

use coracle_api::time::UtcTime;
use jiff::SignedDuration;
use serde_json::Value;

use super::DecodeError;
use super::decode::{text, wrong_wire_type};
use super::wire::{Reader, Wire, put_bytes, put_varint_field};

const NANOS_PER_S: i128 = 1_000_000_000;
/// Seconds of Go's zero time, the first of January of the year 1, which JSON shows as null.
const GO_ZERO_S: i64 = -62_135_596_800;
/// The last second whose year has four digits, as RFC 3339 wants it.
const LAST_S: i64 = 253_402_300_799;

/// Reads a time: field 1 is seconds, 2 nanos. An empty message is `null`.
///
/// # Errors
/// If the message is malformed, or the time is outside the range of RFC 3339.
pub(super) fn read_time(bytes: &[u8], micros: bool) -> Result<Value, DecodeError> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let mut seconds = 0_i64;
    let mut nanos = 0_i32;
    let mut reader = Reader::new(bytes, "Timestamp");
    while let Some((number, wire)) = reader.next()? {
        match (number, wire) {
            (1, Wire::Varint(value)) => seconds = value as i64,
            (2, Wire::Varint(value)) => nanos = value as i32,
            (1, _) => return Err(wrong_wire_type("seconds", wire)),
            (2, _) => return Err(wrong_wire_type("nanos", wire)),
            _ => {}
        }
    }
    if seconds == GO_ZERO_S && nanos == 0 {
        return Ok(Value::Null);
    }
    let known = (GO_ZERO_S..=LAST_S).contains(&seconds);
    let at = known.then(|| SignedDuration::new(seconds, nanos)).and_then(UtcTime::from_unix);
    let at = at.ok_or(DecodeError::Time(seconds))?;
    Ok(Value::String(if micros { at.format_micros() } else { at.format_seconds() }))
}

/// Writes a time; `false` if `text` does not parse.
pub(super) fn write_time(out: &mut Vec<u8>, text: &str, micros: bool) -> bool {
    if text.is_empty() {
        return true;
    }
    let Some(at) = UtcTime::parse(text) else { return false };
    let at = at.to_unix().as_nanos();
    let seconds = at.div_euclid(NANOS_PER_S);
    let nanos = if micros { at.rem_euclid(NANOS_PER_S) / 1000 * 1000 } else { 0 };
    put_varint_field(out, 1, seconds as u64);
    put_varint_field(out, 2, nanos as u64);
    true
}

/// Reads a quantity from the string in field 1; zero if absent.
///
/// # Errors
/// If the message is malformed.
pub(super) fn read_quantity(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut quantity = "0".to_owned();
    let mut reader = Reader::new(bytes, "Quantity");
    while let Some((number, wire)) = reader.next()? {
        match (number, wire) {
            (1, Wire::Bytes(bytes)) => quantity = text(bytes),
            (1, _) => return Err(wrong_wire_type("string", wire)),
            _ => {}
        }
    }
    Ok(Value::String(quantity))
}

/// Writes a quantity; `false` if the value is not a string or a number.
pub(super) fn write_quantity(out: &mut Vec<u8>, value: &Value) -> bool {
    match value {
        Value::String(text) => put_bytes(out, 1, text.as_bytes()),
        Value::Number(number) => put_bytes(out, 1, number.to_string().as_bytes()),
        _ => return false,
    }
    true
}

/// Reads an `IntOrString`: field 1 is the type (1 for string), 2 the integer, 3 the string.
///
/// # Errors
/// If the message is malformed.
pub(super) fn read_int_or_string(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut is_text = false;
    let mut number = 0_i32;
    let mut string = String::new();
    let mut reader = Reader::new(bytes, "IntOrString");
    while let Some((field, wire)) = reader.next()? {
        match (field, wire) {
            (1, Wire::Varint(value)) => is_text = value as i64 == 1,
            (2, Wire::Varint(value)) => number = value as i32,
            (3, Wire::Bytes(bytes)) => string = text(bytes),
            (1, _) => return Err(wrong_wire_type("type", wire)),
            (2, _) => return Err(wrong_wire_type("intVal", wire)),
            (3, _) => return Err(wrong_wire_type("strVal", wire)),
            _ => {}
        }
    }
    Ok(if is_text { Value::String(string) } else { number.into() })
}

/// Writes an `IntOrString`; `false` if the value is not an `i32` or a string.
pub(super) fn write_int_or_string(out: &mut Vec<u8>, value: &Value) -> bool {
    let (kind, number, string) = match value {
        Value::String(text) => (1, 0, text.as_str()),
        Value::Number(number) => match number.as_i64().map(i32::try_from) {
            Some(Ok(number)) => (0, number, ""),
            _ => return false,
        },
        _ => return false,
    };
    put_varint_field(out, 1, kind);
    put_varint_field(out, 2, i64::from(number) as u64);
    put_bytes(out, 3, string.as_bytes());
    true
}

/// Reads the repeated strings of field 1.
///
/// # Errors
/// If the message is malformed.
pub(super) fn read_strings(bytes: &[u8]) -> Result<Vec<Value>, DecodeError> {
    let mut items = Vec::new();
    let mut reader = Reader::new(bytes, "ExtraValue");
    while let Some((number, wire)) = reader.next()? {
        match (number, wire) {
            (1, Wire::Bytes(bytes)) => items.push(Value::String(text(bytes))),
            (1, _) => return Err(wrong_wire_type("items", wire)),
            _ => {}
        }
    }
    Ok(items)
}

/// Writes repeated strings as field `number`; `false` if the value is not a list of strings.
pub(super) fn write_strings(out: &mut Vec<u8>, number: u32, value: &Value) -> bool {
    let Value::Array(items) = value else { return false };
    for item in items {
        let Value::String(text) = item else { return false };
        put_bytes(out, number, text.as_bytes());
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn times_round_trip_to_their_precision() {
        let rows = [
            ("2024-02-29T01:02:03Z", false, "2024-02-29T01:02:03Z"),
            ("2024-02-29T03:02:03+02:00", false, "2024-02-29T01:02:03Z"),
            ("2024-02-29T01:02:03.456Z", false, "2024-02-29T01:02:03Z"),
            ("2024-02-29T01:02:03.456789Z", true, "2024-02-29T01:02:03.456789Z"),
            ("1969-12-31T23:59:59.500000Z", true, "1969-12-31T23:59:59.500000Z"),
            ("1969-12-31T23:59:59Z", false, "1969-12-31T23:59:59Z"),
        ];
        for (text, micros, want) in rows {
            let mut out = Vec::new();
            assert!(write_time(&mut out, text, micros));
            assert_eq!(read_time(&out, micros), Ok(json!(want)));
        }
        assert!(!write_time(&mut Vec::new(), "yesterday", false));
    }

    #[test]
    fn zero_time_is_null_and_out_of_range_times_are_rejected() {
        assert_eq!(read_time(&[], false), Ok(Value::Null));
        let at = |seconds: i64, nanos: i64| {
            let mut out = Vec::new();
            put_varint_field(&mut out, 1, seconds as u64);
            put_varint_field(&mut out, 2, nanos as u64);
            read_time(&out, true)
        };
        assert_eq!(at(GO_ZERO_S, 0), Ok(Value::Null));
        for seconds in [i64::MAX, i64::MIN, GO_ZERO_S - 1, LAST_S + 1] {
            assert_eq!(at(seconds, 0), Err(DecodeError::Time(seconds)));
        }
        assert!(at(0, i64::from(i32::MIN)).is_ok());
        let mut last = Vec::new();
        assert!(write_time(&mut last, "9999-12-31T23:59:59Z", false));
        assert_eq!(read_time(&last, false), Ok(json!("9999-12-31T23:59:59Z")));
    }

    #[test]
    fn distinguishes_integers_from_strings() {
        for value in [json!(0), json!(-1), json!(8080), json!("http"), json!("50%"), json!("")] {
            let mut out = Vec::new();
            assert!(write_int_or_string(&mut out, &value));
            assert_eq!(read_int_or_string(&out), Ok(value));
        }
        assert_eq!(read_int_or_string(&[]), Ok(json!(0)));
        assert!(!write_int_or_string(&mut Vec::new(), &json!(1_u64 << 40)));
        assert_eq!(read_quantity(&[]), Ok(json!("0")));
    }
}
