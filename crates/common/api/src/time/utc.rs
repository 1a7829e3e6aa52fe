//! RFC 3339 times as Go's `time.Parse` reads them.

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// Go's zero time, which Kubernetes serializes as `null`.
const GO_ZERO: DateTime = DateTime::constant(1, 1, 1, 0, 0, 0, 0);
/// The fractional digits of a nanosecond. Further ones are ignored.
const NANOSECOND_DIGITS: usize = 9;
/// The fractional digits that a `MicroTime` must have.
const MICROSECOND_DIGITS: usize = 6;

/// A time in the years 0 to 9999, which RFC 3339 can represent. Unlike a [`Timestamp`], it covers all of
/// December 31, 9999, which commonly stands for "never".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct UtcTime(DateTime);

impl UtcTime {
    /// Parses a `metav1.Time`. Also returns `None` if the offset leads out of the range of years: Go accepts
    /// such a time, but no client could decode it again.
    pub fn parse(text: &str) -> Option<Self> {
        Self::parse_with_digits(text).map(|(time, _)| time)
    }

    /// Like [`Self::parse`], for a `metav1.MicroTime`, which has exactly six fractional digits.
    pub fn parse_micros(text: &str) -> Option<Self> {
        let (time, digits) = Self::parse_with_digits(text)?;
        (digits == MICROSECOND_DIGITS).then_some(time)
    }

    /// Converts a time since the Unix epoch; `None` if it is out of range.
    pub fn from_unix(elapsed: SignedDuration) -> Option<Self> {
        UNIX_EPOCH.checked_add(elapsed).ok().and_then(Self::in_range)
    }

    /// The time since the Unix epoch.
    pub fn to_unix(self) -> SignedDuration {
        self.0.duration_since(UNIX_EPOCH)
    }

    /// The nearest [`Timestamp`], which is up to 26 hours earlier at the end of the year 9999.
    pub fn to_timestamp(self) -> Timestamp {
        Offset::UTC.to_timestamp(self.0).unwrap_or(Timestamp::MAX)
    }

    /// Whether this is Go's zero time, which means "unset".
    pub fn is_zero(self) -> bool {
        self.0 == GO_ZERO
    }

    /// `metav1.Time`: `2006-01-02T15:04:05Z`.
    pub fn format_seconds(self) -> String {
        let mut text = self.up_to_seconds();
        text.push('Z');
        text
    }

    /// `metav1.MicroTime`: `2006-01-02T15:04:05.000000Z`.
    pub fn format_micros(self) -> String {
        format!("{}.{:06}Z", self.up_to_seconds(), self.0.subsec_nanosecond() / 1000)
    }

    /// The common prefix of both formats. Digits are pushed by hand: every write calls this several times, and
    /// `write!` is many times slower.
    fn up_to_seconds(self) -> String {
        let Self(time) = self;
        let mut text = String::with_capacity("2006-01-02T15:04:05Z".len());
        let digit = |number: u16| char::from(b'0' + (number % 10) as u8);
        text.extend([1000, 100, 10, 1].map(|unit| digit(time.year().unsigned_abs() / unit)));
        let rest = [time.month(), time.day(), time.hour(), time.minute(), time.second()];
        for (before, number) in ['-', '-', 'T', ':', ':'].into_iter().zip(rest) {
            let number = u16::from(number.unsigned_abs());
            text.extend([before, digit(number / 10), digit(number)]);
        }
        text
    }

    /// Also returns the number of fractional digits.
    fn parse_with_digits(text: &str) -> Option<(Self, usize)> {
        let mut input = Input(text.as_bytes());
        let year = input.number(4)?;
        let month = input.field(b'-')?;
        let day = input.field(b'-')?;
        input.expect(b"T")?;
        // Only the hour may have a single digit.
        let hour = i8::try_from(input.number(2).or_else(|| input.number(1))?).ok()?;
        let minute = input.field(b':')?;
        let second = input.field(b':')?;
        let (nanos, digits) = input.fraction()?;
        let offset = input.offset()?;
        let local = DateTime::new(year, month, day, hour, minute, second, nanos).ok()?;
        let utc = if offset.is_zero() { local } else { local.checked_sub(offset).ok()? };
        Some((Self::in_range(utc)?, digits))
    }

    fn in_range(time: DateTime) -> Option<Self> {
        (time.year() >= 0).then_some(Self(time))
    }
}

impl From<Timestamp> for UtcTime {
    /// A time before the year 0 becomes its first second, because Go clients could not decode it.
    fn from(time: Timestamp) -> Self {
        Self(Offset::UTC.to_datetime(time).max(DateTime::constant(0, 1, 1, 0, 0, 0, 0)))
    }
}

/// The unread part of a time. A method that returns `None` for its first byte consumes nothing.
struct Input<'a>(&'a [u8]);

impl Input<'_> {
    fn expect(&mut self, any_of: &[u8]) -> Option<u8> {
        let (first, rest) = self.0.split_first().filter(|(first, _)| any_of.contains(first))?;
        self.0 = rest;
        Some(*first)
    }

    /// A number of exactly `width` digits, at most four.
    fn number(&mut self, width: usize) -> Option<i16> {
        let (digits, rest) = self.0.split_at_checked(width)?;
        if !digits.iter().all(u8::is_ascii_digit) {
            return None;
        }
        self.0 = rest;
        Some(digits.iter().fold(0, |number, digit| number * 10 + i16::from(digit - b'0')))
    }

    /// A separator and two digits.
    fn field(&mut self, separator: u8) -> Option<i8> {
        self.expect(&[separator])?;
        i8::try_from(self.number(2)?).ok()
    }

    /// The optional fraction of a second, as nanoseconds and its number of digits.
    fn fraction(&mut self) -> Option<(i32, usize)> {
        if self.expect(b".,").is_none() {
            return Some((0, 0));
        }
        let (digits, rest) = self.0.split_at(self.0.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.0 = rest;
        let padded = digits.iter().chain(std::iter::repeat(&b'0')).take(NANOSECOND_DIGITS);
        let nanos = padded.fold(0, |number, digit| number * 10 + i32::from(digit - b'0'));
        (!digits.is_empty()).then_some((nanos, digits.len()))
    }

    /// The offset from UTC, which must end the input. Go accepts up to 24 hours and 60 minutes.
    fn offset(mut self) -> Option<SignedDuration> {
        if self.0 == b"Z" {
            return Some(SignedDuration::ZERO);
        }
        let sign = if self.expect(b"+-")? == b'-' { -1 } else { 1 };
        let hours = i64::from(self.number(2)?);
        let minutes = i64::from(self.field(b':')?);
        let is_valid = self.0.is_empty() && hours <= 24 && minutes <= 60;
        is_valid.then(|| SignedDuration::from_mins(sign * (hours * 60 + minutes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covers_exactly_the_years_of_rfc_3339() {
        for text in ["0000-01-01T00:00:00Z", "9999-12-31T23:59:59Z"] {
            let time = UtcTime::parse(text).unwrap();
            assert_eq!(time.format_seconds(), text);
            assert_eq!(UtcTime::from_unix(time.to_unix()), Some(time));
        }
        for text in ["0000-01-01T00:00:00+01:00", "9999-12-31T23:59:59-01:00"] {
            assert_eq!(UtcTime::parse(text), None, "{text}");
        }
    }
}
