//! Awk values: numbers, strings and numeric strings.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::ffi::{CString, c_char, c_int};
use std::rc::Rc;

#[derive(Debug, Clone, Default)]
pub enum Value {
    /// An uninitialized value, equal to both 0 and the empty string.
    #[default]
    None,
    Number(f64),
    Text(Rc<str>),
    /// Input that looks like a number.
    Numeric(Rc<str>, f64),
}

/// An associative array that iterates in insertion order.
#[derive(Debug, Default)]
pub struct Array {
    elements: HashMap<Rc<str>, (u64, Value)>,
    next: u64,
}

pub type ArrayRef = Rc<RefCell<Array>>;

/// Returns the length of the numeric prefix of `text`.
pub fn number_length(text: &str) -> usize {
    let bytes = text.as_bytes();
    let digits = |from: usize| bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let sign = usize::from(matches!(bytes.first(), Some(b'+' | b'-')));
    let whole = digits(sign);
    let mut end = sign + whole;
    let mut part = 0;
    if bytes.get(end) == Some(&b'.') {
        part = digits(end + 1);
        end += 1 + part;
    }
    if whole + part == 0 {
        return 0;
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits((end + 1 + sign).min(bytes.len()));
        if exponent > 0 {
            end += 1 + sign + exponent;
        }
    }
    end
}

/// Parses the numeric prefix of `text`, or returns 0.
fn number_of(text: &str) -> f64 {
    let text = text.trim_start();
    text[..number_length(text)].parse().unwrap_or(0.0)
}

impl Value {
    pub fn text(text: &str) -> Self {
        Self::Text(text.into())
    }

    /// Creates a value from external input, detecting numeric strings.
    pub fn input(text: &str) -> Self {
        let inner = text.trim();
        match !inner.is_empty() && number_length(inner) == inner.len() {
            true => Self::Numeric(text.into(), inner.parse().unwrap_or(0.0)),
            false => Self::text(text),
        }
    }

    pub fn number(&self) -> f64 {
        match self {
            Self::None => 0.0,
            Self::Number(number) | Self::Numeric(_, number) => *number,
            Self::Text(text) => number_of(text),
        }
    }

    /// Converts to a string, using `format` for non-integer numbers.
    pub fn to_text(&self, format: &str) -> Rc<str> {
        match self {
            Self::None => "".into(),
            Self::Text(text) | Self::Numeric(text, _) => Rc::clone(text),
            Self::Number(number) if number.fract() == 0.0 && number.abs() < 1e16 => {
                (*number as i64).to_string().into()
            }
            Self::Number(number) => format_float(format, *number).into(),
        }
    }

    pub fn is_true(&self) -> bool {
        match self {
            Self::None => false,
            Self::Number(number) | Self::Numeric(_, number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
        }
    }

    /// Compares numerically if both values are numeric, and as strings otherwise.
    pub fn compare(&self, other: &Self, format: &str) -> Option<Ordering> {
        match (self, other) {
            (Self::Text(_), _) | (_, Self::Text(_)) => Some(self.to_text(format).cmp(&other.to_text(format))),
            _ => self.number().partial_cmp(&other.number()),
        }
    }
}

impl Array {
    pub fn get(&mut self, key: Rc<str>) -> &mut Value {
        let next = &mut self.next;
        let (_, value) = self.elements.entry(key).or_insert_with(|| {
            *next += 1;
            (*next, Value::None)
        });
        value
    }

    pub fn contains(&self, key: &str) -> bool {
        self.elements.contains_key(key)
    }

    pub fn remove(&mut self, key: &str) {
        self.elements.remove(key);
    }

    pub fn clear(&mut self) {
        self.elements.clear();
    }

    pub fn len(&self) -> usize {
        self.elements.len()
    }

    pub fn keys(&self) -> Vec<Rc<str>> {
        let mut keys: Vec<(u64, &Rc<str>)> =
            self.elements.iter().map(|(key, (order, _))| (*order, key)).collect();
        keys.sort_unstable_by_key(|(order, _)| *order);
        keys.into_iter().map(|(_, key)| Rc::clone(key)).collect()
    }
}

/// Formats a float with a single C conversion such as `%.6g`.
pub fn format_float(format: &str, number: f64) -> String {
    if !is_conversion(format, "eEfFgGaA") {
        return number.to_string();
    }
    // SAFETY: the format was validated to take exactly one `double`.
    print(format, |buffer, size, format| unsafe { libc::snprintf(buffer, size, format, number) })
}

/// Formats an integer with `%d`, `%i`, `%o`, `%x`, `%X` or `%u`.
pub fn format_integer(format: &str, number: i64) -> String {
    let Some((flags, letter)) =
        format.split_at_checked(format.len() - 1).filter(|_| is_conversion(format, "dioxXu"))
    else {
        return number.to_string();
    };
    // SAFETY: the format was validated to take exactly one `long long`.
    print(&format!("{flags}ll{letter}"), |buffer, size, format| unsafe {
        libc::snprintf(buffer, size, format, number)
    })
}

fn is_conversion(format: &str, letters: &str) -> bool {
    let inner = format.strip_prefix('%').and_then(|rest| rest.strip_suffix(|c: char| letters.contains(c)));
    inner.is_some_and(|flags| flags.chars().all(|c| c.is_ascii_digit() || "-+ #.".contains(c)))
}

fn print(format: &str, call: impl Fn(*mut c_char, usize, *const c_char) -> c_int) -> String {
    let format = CString::new(format).unwrap_or_default();
    let mut buffer = vec![0_u8; 512];
    loop {
        let length =
            usize::try_from(call(buffer.as_mut_ptr().cast(), buffer.len(), format.as_ptr())).unwrap_or(0);
        if length < buffer.len() {
            buffer.truncate(length);
            return String::from_utf8_lossy(&buffer).into_owned();
        }
        buffer.resize(length + 1, 0);
    }
}
