//! `echo`, `printf` and their escape sequences.

use std::ffi::{CStr, CString, c_char, c_int};
use std::io::Write as _;

use crate::CommandResult;
use crate::io::Io;
use crate::paths::error_message;

/// Maximum `printf` field width and precision, to bound memory use.
const WIDTH_MAX: usize = 64 << 10;

/// `echo [-neE] WORD…`
pub fn echo(args: &[String], io: &mut Io) -> CommandResult {
    let mut newline = true;
    let mut escapes = false;
    let mut words = args;
    while let [first, rest @ ..] = words
        && let Some(letters) = first.strip_prefix('-').filter(|letters| !letters.is_empty())
        && letters.chars().all(|letter| "neE".contains(letter))
    {
        newline &= !letters.contains('n');
        escapes =
            letters.chars().filter(|letter| *letter != 'n').next_back().map_or(escapes, |last| last == 'e');
        words = rest;
    }
    let text = words.join(" ");
    let (mut bytes, is_done) = if escapes { unescape(&text, true) } else { (text.into_bytes(), false) };
    if newline && !is_done {
        bytes.push(b'\n');
    }
    io.output.write_all(&bytes).map_err(error_message)?;
    Ok(0)
}

/// `printf FORMAT [WORD…]`, with the POSIX conversions including `%b`. The format is reused until all
/// arguments are consumed. Invalid numbers are reported and treated as zero.
pub fn printf(args: &[String], io: &mut Io) -> CommandResult {
    let args = args.strip_prefix(&["--".to_owned()]).unwrap_or(args);
    let (format, words) = args.split_first().ok_or("usage: printf FORMAT [WORD…]")?;
    let mut writer = Writer { words, text: Vec::new(), invalid: Vec::new(), is_done: false };
    loop {
        let before = writer.words.len();
        let done = writer.format(format);
        io.output.write_all(&std::mem::take(&mut writer.text)).map_err(error_message)?;
        done?;
        if writer.is_done || writer.words.is_empty() || writer.words.len() == before {
            break;
        }
    }
    writer.invalid.iter().for_each(|word| io.eprintln(&format!("printf: invalid number '{word}'")));
    Ok(u8::from(!writer.invalid.is_empty()))
}

struct Writer<'a> {
    words: &'a [String],
    text: Vec<u8>,
    /// Arguments that failed to parse as numbers.
    invalid: Vec<&'a str>,
    /// Set when `\c` stops the output.
    is_done: bool,
}

/// The flags, width and precision of a conversion, with `*` resolved.
struct Spec {
    flags: String,
    width: usize,
    precision: Option<usize>,
}

impl<'a> Writer<'a> {
    fn word(&mut self) -> &'a str {
        self.words.split_off_first().map(String::as_str).unwrap_or_default()
    }

    fn format(&mut self, format: &str) -> Result<(), String> {
        let mut rest = format;
        while let Some((before, after)) = rest.split_once('%') {
            if self.push(before) {
                return Ok(());
            }
            let (spec, after) = self.spec(after)?;
            let conversion = after.chars().next().ok_or("% at the end of the format")?;
            rest = &after[conversion.len_utf8()..];
            self.convert(&spec, conversion)?;
            if self.is_done {
                return Ok(());
            }
        }
        self.push(rest);
        Ok(())
    }

    /// Appends literal format text. Returns `true` if it contains `\c`.
    fn push(&mut self, text: &str) -> bool {
        let (bytes, is_done) = unescape(text, false);
        self.text.extend(bytes);
        self.is_done |= is_done;
        is_done
    }

    fn spec<'b>(&mut self, text: &'b str) -> Result<(Spec, &'b str), String> {
        let (flags, rest) = split(text, |c| "-+ #0".contains(c));
        let mut flags = flags.to_owned();
        let (width, rest) = self.amount(rest);
        if width < 0 {
            flags.push('-');
        }
        let (precision, rest) = match rest.strip_prefix('.') {
            Some(rest) => {
                let (precision, rest) = self.amount(rest);
                (usize::try_from(precision).ok(), rest)
            }
            None => (None, rest),
        };
        let width = usize::try_from(width.unsigned_abs()).unwrap_or(usize::MAX);
        if width.max(precision.unwrap_or(0)) > WIDTH_MAX {
            return Err(format!("width or precision exceeds {WIDTH_MAX}"));
        }
        Ok((Spec { flags, width, precision }, rest))
    }

    fn amount<'b>(&mut self, text: &'b str) -> (i64, &'b str) {
        if let Some(rest) = text.strip_prefix('*') {
            return (self.integer(), rest);
        }
        let (digits, rest) = split(text, |c| c.is_ascii_digit());
        (if digits.is_empty() { 0 } else { digits.parse().unwrap_or(i64::MAX) }, rest)
    }

    fn convert(&mut self, spec: &Spec, conversion: char) -> Result<(), String> {
        let value = match conversion {
            '%' => {
                self.text.push(b'%');
                return Ok(());
            }
            's' => self.word().as_bytes().to_vec(),
            'c' => self.word().chars().take(1).collect::<String>().into_bytes(),
            'b' => {
                let (bytes, is_done) = unescape(self.word(), true);
                self.is_done |= is_done;
                bytes
            }
            'd' | 'i' | 'u' | 'o' | 'x' | 'X' => {
                let value = self.integer();
                self.text.extend(spec.number(conversion, value));
                return Ok(());
            }
            'e' | 'E' | 'f' | 'F' | 'g' | 'G' | 'a' | 'A' => {
                let value = self.float();
                self.text.extend(spec.number(conversion, value));
                return Ok(());
            }
            other => return Err(format!("%{other}: invalid format")),
        };
        let text = String::from_utf8_lossy(&value);
        let max_count = spec.precision.filter(|_| conversion != 'c').unwrap_or(usize::MAX);
        let end = text.char_indices().nth(max_count).map_or(value.len(), |(end, _)| end);
        let missing = spec.width.saturating_sub(text.chars().take(max_count).count());
        let (before, after) = if spec.flags.contains('-') { (0, missing) } else { (missing, 0) };
        self.text.extend(std::iter::repeat_n(b' ', before));
        self.text.extend(&value[..end.min(value.len())]);
        self.text.extend(std::iter::repeat_n(b' ', after));
        Ok(())
    }

    /// Consumes an integer argument. Missing and invalid arguments are zero.
    fn integer(&mut self) -> i64 {
        self.number(integer)
    }

    fn float(&mut self) -> f64 {
        self.number(|word| word.trim_start().parse().ok().or_else(|| integer(word).map(|value| value as f64)))
    }

    fn number<T: Default>(&mut self, read: impl Fn(&str) -> Option<T>) -> T {
        let Some(word) = self.words.split_off_first() else { return T::default() };
        read(word).unwrap_or_else(|| {
            self.invalid.push(word);
            T::default()
        })
    }
}

/// Parses a C-style integer literal. `'a` yields the character's code point.
fn integer(word: &str) -> Option<i64> {
    let text = word.trim_start();
    if let Some(letter) = text.strip_prefix(['\'', '"']) {
        return letter.chars().next().map(|letter| i64::from(u32::from(letter)));
    }
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let (digits, base) = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        Some(digits) => (digits, 16),
        None => (digits, if digits.starts_with('0') { 8 } else { 10 }),
    };
    let is_number = digits.starts_with(|c: char| c.is_ascii_hexdigit());
    u64::from_str_radix(digits, base)
        .ok()
        .filter(|_| is_number)
        .map(|value| (value as i64).wrapping_mul(sign))
}

/// A number that can be formatted with libc's `snprintf`.
trait Number: Copy {
    const LENGTH: &str;

    fn print(self, buffer: &mut [u8], format: &CStr, width: c_int, precision: c_int) -> c_int;
}

macro_rules! number {
    ($type:ty, $length:literal) => {
        impl Number for $type {
            const LENGTH: &str = $length;

            fn print(self, buffer: &mut [u8], format: &CStr, width: c_int, precision: c_int) -> c_int {
                let start = buffer.as_mut_ptr().cast::<c_char>();
                // SAFETY: the length matches the buffer, and `format` has two `*` and one conversion of this
                // type.
                unsafe { snprintf(start, buffer.len(), format.as_ptr(), width, precision, self) }
            }
        }
    };
}
number!(i64, "ll");
number!(f64, "");

unsafe extern "C" {
    fn snprintf(buffer: *mut c_char, size: usize, format: *const c_char, ...) -> c_int;
}

impl Spec {
    fn number<T: Number>(&self, conversion: char, value: T) -> Vec<u8> {
        let format = format!("%{}*.*{}{conversion}", self.flags, T::LENGTH);
        let format = CString::new(format).unwrap_or_default();
        // `snprintf` treats a negative precision as unspecified.
        let precision = self.precision.map_or(-1, |precision| precision as c_int);
        // `f64::MAX` has 309 digits before the decimal point.
        let mut buffer = vec![0; self.width.max(self.precision.unwrap_or(0)) + 400];
        let length = value.print(&mut buffer, &format, self.width as c_int, precision);
        buffer.truncate(usize::try_from(length).unwrap_or(0));
        buffer
    }
}

/// Splits off the longest prefix whose characters satisfy the predicate.
fn split(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !predicate(c)).unwrap_or(text.len()))
}

/// Expands escape sequences and reports whether `\c` was found. Octal escapes have up to three digits, after
/// an optional leading zero in `echo -e` and `%b` arguments.
pub fn unescape(text: &str, in_word: bool) -> (Vec<u8>, bool) {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        bytes.extend(before.as_bytes());
        rest = after;
        let (digits, base, max_count) = match after.strip_prefix('x') {
            Some(after) => (split(after, |c| c.is_ascii_hexdigit()).0, 16, 2),
            None => {
                let digits = split(after, |c| matches!(c, '0'..='7')).0;
                (digits, 8, 3 + usize::from(in_word && digits.starts_with('0')))
            }
        };
        let digits = &digits[..digits.len().min(max_count)];
        if let Ok(code) = u32::from_str_radix(digits, base) {
            bytes.push(code as u8);
            rest = &after[digits.len() + usize::from(base == 16)..];
            continue;
        }
        bytes.push(match after.bytes().next() {
            Some(b'c') => return (bytes, true),
            Some(b'n') => b'\n',
            Some(b't') => b'\t',
            Some(b'r') => b'\r',
            Some(b'a') => 7,
            Some(b'b') => 8,
            Some(b'v') => 11,
            Some(b'f') => 12,
            Some(b'e') => 27,
            Some(other @ (b'\\' | b'"')) => other,
            _ => {
                bytes.push(b'\\');
                continue;
            }
        });
        rest = &after[1..];
    }
    bytes.extend(rest.as_bytes());
    (bytes, false)
}
