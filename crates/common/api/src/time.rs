//! Kubernetes' time formats, `Time` in seconds and `MicroTime` in microseconds, and Go's duration format.

mod utc;

use std::time::Duration;

use jiff::Timestamp;

pub use utc::UtcTime;

/// An invalid duration. The messages are Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The duration is malformed or out of range.
    #[error("time: invalid duration {text:?}")]
    Invalid {
        /// The duration, as written.
        text: String,
    },
    /// A number has no unit.
    #[error("time: missing unit in duration {text:?}")]
    MissingUnit {
        /// The duration, as written.
        text: String,
    },
    /// A number has an unknown unit.
    #[error("time: unknown unit {unit:?} in duration {text:?}")]
    UnknownUnit {
        /// The unit.
        unit: String,
        /// The duration, as written.
        text: String,
    },
}

/// `metav1.Time`: `2006-01-02T15:04:05Z`.
pub fn format_seconds(time: Timestamp) -> String {
    UtcTime::from(time).format_seconds()
}

/// `metav1.MicroTime`: `2006-01-02T15:04:05.000000Z`.
pub fn format_micros(time: Timestamp) -> String {
    UtcTime::from(time).format_micros()
}

/// Parses a `metav1.Time` into the nearest [`Timestamp`].
pub fn parse(text: &str) -> Option<Timestamp> {
    UtcTime::parse(text).map(UtcTime::to_timestamp)
}

/// Parses a Go duration such as `1m30s` or `0`. A negative duration becomes zero.
///
/// # Errors
/// See [`parse_duration_nanos`].
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    parse_duration_nanos(text).map(|nanos| Duration::from_nanos(nanos.try_into().unwrap_or(0)))
}

/// Parses a Go duration into nanoseconds.
///
/// # Errors
/// If the duration is malformed or exceeds about 292 years.
pub fn parse_duration_nanos(text: &str) -> Result<i64, DurationError> {
    let invalid = || DurationError::Invalid { text: text.to_owned() };
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    match rest {
        "" => return Err(invalid()),
        "0" => return Ok(0),
        _ => {}
    }
    let mut total = 0_i128;
    while !rest.is_empty() {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let end = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        let unit: u64 = match &after[..end] {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "" => return Err(DurationError::MissingUnit { text: text.to_owned() }),
            unit => return Err(DurationError::UnknownUnit { unit: unit.to_owned(), text: text.to_owned() }),
        };
        let whole = if whole.is_empty() { 0 } else { whole.parse::<u64>().map_err(|_| invalid())? };
        let part = fraction.bytes().rev().fold(0, |part, digit| (part + u64::from(digit - b'0') * unit) / 10);
        total = total.saturating_add(i128::from(whole) * i128::from(unit) + i128::from(part));
        rest = &after[end..];
    }
    i64::try_from(if text.starts_with('-') { -total } else { total }).map_err(|_| invalid())
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_round_trip() {
        let t = parse("2024-02-29T01:02:03.456789Z").unwrap();
        assert_eq!(format_seconds(t), "2024-02-29T01:02:03Z");
        assert_eq!(format_micros(t), "2024-02-29T01:02:03.456789Z");
        assert_eq!(format_seconds(parse("2024-02-29T03:02:03+02:00").unwrap()), "2024-02-29T01:02:03Z");
    }

    #[test]
    fn rejects_invalid_rfc_3339() {
        for text in ["", "2024-02-29", "2024-02-29 01:02:03Z", "2024-13-29T01:02:03Z", "2024-02-29T01:02:03"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn duration_parsing_matches_go() {
        let rows = [
            ("0", Ok(0)),
            ("5s", Ok(5_000)),
            ("1m30.5s", Ok(90_500)),
            ("1h2ms", Ok(3_600_002)),
            ("-5s", Ok(0)),
            ("", Err("time: invalid duration \"\"")),
            ("x", Err("time: invalid duration \"x\"")),
            ("5", Err("time: missing unit in duration \"5\"")),
            ("5d", Err("time: unknown unit \"d\" in duration \"5d\"")),
        ];
        for (text, want) in rows {
            let got =
                parse_duration(text).map(|duration| duration.as_millis()).map_err(|error| error.to_string());
            assert_eq!(got, want.map_err(str::to_owned), "{text}");
        }
    }
}
