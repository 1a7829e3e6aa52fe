//! Quantities as values of expressions.
//!
//! Kubernetes holds a quantity as a small integer with a decimal exponent if it can, and otherwise as a big decimal.
//! Expressions can tell the difference: `1.0` and `.5Mi` are whole, but `isInteger` is false for them.

use coracle_api::quantity::{Format, Quantity};

/// The most digits in the small form.
const DIGITS_MAX: usize = 18;
/// The same with a binary suffix, which counts as three digits for each factor of 1024.
const BINARY_DIGITS_MAX: usize = 14;
const BINARY_SUFFIXES: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const DECIMAL_SUFFIXES: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
/// The exponent of the smallest unit.
const NANO: i32 = -9;

/// A quantity.
#[derive(Clone, Copy, Debug)]
pub struct QuantityValue {
    pub(super) exact: Quantity,
    small: Option<Scaled>,
    /// The exponent of the big form, which applies only if there is no small form.
    big_exponent: i32,
    /// Whether it is the result of `add` or `sub`.
    pub(super) is_computed: bool,
}

/// `digits` times ten to the power of `exponent`.
#[derive(Clone, Copy, Debug)]
struct Scaled {
    digits: i64,
    exponent: i32,
}

impl QuantityValue {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let exact: Quantity = text.parse().map_err(|error| format!("{error}"))?;

        // Parsing rounds to the smallest unit, but the cap of binary quantities is a whole number.
        let binary_cap = Quantity::from_units(i64::MAX, Format::Binary);
        let is_capped = exact.format() == Format::Binary && exact.nano().abs() == binary_cap.nano();
        let big_exponent = if is_capped { 0 } else { NANO };
        Ok(Self { exact, small: Scaled::parse(text), big_exponent, is_computed: false })
    }

    pub(super) fn from_integer(digits: i64) -> Self {
        let small = Some(Scaled { digits, exponent: 0 });
        let exact = Quantity::from_units(digits, Format::Decimal);
        Self { exact, small, big_exponent: 0, is_computed: false }
    }

    pub(super) fn as_integer(&self) -> Option<i64> {
        self.small?.digits_at(0)
    }

    pub(super) fn add(&self, other: &Self, subtracts: bool) -> Self {
        let (exact, addend) = if subtracts {
            (self.exact.minus(other.exact), other.small.and_then(Scaled::negate))
        } else {
            (self.exact.plus(other.exact), other.small)
        };
        let small = self.small.zip(addend).and_then(|(one, other)| one.plus(other));
        let big_exponent = self.exponent().min(other.exponent());
        Self { exact, small, big_exponent, is_computed: true }
    }

    /// Multiplies as Go does, so that the rounding errors are the same.
    pub(super) fn approximate(&self) -> f64 {
        let (digits, exponent) = match self.small {
            Some(small) => (small.digits as f64, small.exponent),
            None => self.big_form(),
        };
        let power = 10_f64.powi(exponent.abs());
        digits * if exponent < 0 { power.recip() } else { power }
    }

    fn exponent(&self) -> i32 {
        self.small.map_or(self.big_exponent, |small| small.exponent)
    }

    /// Returns the digits and the exponent of the big form.
    fn big_form(&self) -> (f64, i32) {
        let mut digits = self.exact.nano();
        let mut exponent = NANO;
        while exponent < self.big_exponent && digits != 0 && digits % 10 == 0 {
            digits /= 10;
            exponent += 1;
        }
        (digits as f64, exponent)
    }
}

impl Scaled {
    /// Returns the small form of a valid quantity, if it has one.
    fn parse(text: &str) -> Option<Self> {
        let unsigned = text.trim_start_matches(['+', '-']);
        let (number, suffix) =
            unsigned.split_at(unsigned.find(char::is_alphabetic).unwrap_or(unsigned.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let whole = Some(whole.trim_start_matches('0')).filter(|digits| !digits.is_empty()).unwrap_or("0");
        let sign = if text.starts_with('-') { "-" } else { "" };
        let digits: i64 = format!("{sign}{whole}{fraction}").parse().ok()?;

        if let Some((_, power)) = BINARY_SUFFIXES.iter().zip(1..).find(|(known, _)| **known == suffix) {
            let fits = fraction.is_empty() && whole.len() + 3 * power <= BINARY_DIGITS_MAX;
            return fits.then(|| Self { digits: digits << (10 * power), exponent: 0 });
        }
        let mut exponents = DECIMAL_SUFFIXES.iter().zip((NANO..).step_by(3));
        let exponent = match exponents.find(|(known, _)| **known == suffix) {
            Some((_, exponent)) => exponent,
            None => suffix.get(1..)?.parse().ok()?,
        };
        let exponent = exponent - i32::try_from(fraction.len()).ok()?;
        (whole.len() + fraction.len() <= DIGITS_MAX && exponent >= NANO).then_some(Self { digits, exponent })
    }

    /// Returns the digits for an exponent that is not larger than its own.
    fn digits_at(self, exponent: i32) -> Option<i64> {
        let factor = 10_i64.checked_pow(u32::try_from(self.exponent - exponent).ok()?)?;
        self.digits.checked_mul(factor)
    }

    fn negate(self) -> Option<Self> {
        Some(Self { digits: self.digits.checked_neg()?, ..self })
    }

    fn plus(self, other: Self) -> Option<Self> {
        match (self.digits, other.digits) {
            (_, 0) => Some(self),
            (0, _) => Some(other),
            _ => {
                let exponent = self.exponent.min(other.exponent);
                let digits = self.digits_at(exponent)?.checked_add(other.digits_at(exponent)?)?;
                Some(Self { digits, exponent })
            }
        }
    }
}
