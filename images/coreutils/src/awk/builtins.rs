//! Built-in awk functions.

use std::ffi::CString;
use std::io::Write as _;
use std::rc::Rc;
use std::time::{SystemTime, UNIX_EPOCH};

use regex::{Captures, Regex};

use super::interpreter::{EvalResult, Interpreter};
use super::records::{FS, RLENGTH, RSTART};
use super::syntax::{Expr, Variable};
use super::value::{Value, format_float, format_integer};
use crate::host::{self, Input, Output};

/// Maximum `printf` field width and precision, to bound memory use.
const WIDTH_MAX: usize = 64 << 10;

impl<'a> Interpreter<'a> {
    pub(super) fn builtin(&mut self, name: &'static str, args: &'a [Expr]) -> EvalResult<Value> {
        match (name, args) {
            ("length", []) => return Ok(Value::Number(self.record().chars().count() as f64)),
            ("length", [arg]) => {
                if let Some(length) = self.array_length(arg) {
                    return Ok(Value::Number(length as f64));
                }
            }
            ("split", [text, array, rest @ ..]) => return self.split_into(text, array, rest.first()),
            ("sub" | "gsub", [pattern, by, rest @ ..]) => {
                return self.replace(pattern, by, rest.first(), name == "gsub");
            }
            ("gensub", [pattern, by, how, rest @ ..]) => {
                return self.gensub(pattern, by, how, rest.first());
            }
            ("match", [text, pattern, rest @ ..]) => return self.find(text, pattern, rest.first()),
            ("sprintf", args) => return Ok(Value::Text(self.sprintf(args)?.into())),
            _ => {}
        }
        let values = args.iter().map(|arg| self.eval(arg)).collect::<EvalResult<Vec<Value>>>()?;
        let text = |index: usize| values.get(index).map_or_else(|| "".into(), |value| self.text(value));
        let number = |index: usize| values.get(index).map_or(0.0, Value::number);
        let whole = |index: usize| number(index) as i64 as u64;
        if values.is_empty() && !["rand", "srand", "systime", "strftime", "fflush"].contains(&name) {
            return Err(format!("{name}() requires an argument").into());
        }
        Ok(Value::Number(match name {
            "length" => text(0).chars().count() as f64,
            "index" => {
                let part = text(1);
                let text = text(0);
                text.find(&*part)
                    .filter(|_| !part.is_empty())
                    .map_or(0.0, |at| text[..at].chars().count() as f64 + 1.0)
            }
            "substr" => {
                // Select the characters whose 1-based positions fall within the rounded range.
                let text = text(0);
                let start = number(1).round_ties_even();
                let end = if values.len() > 2 { start + number(2).round_ties_even() } else { f64::INFINITY };
                let places = text
                    .chars()
                    .zip(1..)
                    .filter(|(_, place)| f64::from(*place) >= start && f64::from(*place) < end);
                return Ok(Value::Text(places.map(|(letter, _)| letter).collect::<String>().into()));
            }
            "tolower" => return Ok(Value::Text(text(0).to_lowercase().into())),
            "toupper" => return Ok(Value::Text(text(0).to_uppercase().into())),
            "int" => number(0).trunc(),
            "sqrt" => number(0).sqrt(),
            "exp" => number(0).exp(),
            "log" => number(0).ln(),
            "sin" => number(0).sin(),
            "cos" => number(0).cos(),
            "atan2" => number(0).atan2(number(1)),
            "and" => (whole(0) & whole(1)) as f64,
            "or" => (whole(0) | whole(1)) as f64,
            "xor" => (whole(0) ^ whole(1)) as f64,
            "compl" => !whole(0) as f64,
            "lshift" => (whole(0) << (whole(1) & 63)) as f64,
            "rshift" => (whole(0) >> (whole(1) & 63)) as f64,
            "rand" => {
                // Knuth's MMIX linear congruential generator. Use the high bits, which are the most random.
                self.random = self
                    .random
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                (self.random >> 11) as f64 / (1_u64 << 53) as f64
            }
            "srand" => {
                let seed = if values.is_empty() { now() } else { number(0) };
                self.random = seed.to_bits() ^ 0x9e37_79b9_7f4a_7c15;
                std::mem::replace(&mut self.seed, seed)
            }
            "systime" => now(),
            "strftime" => {
                let format = if values.is_empty() { "%a %b %e %H:%M:%S %Z %Y".into() } else { text(0) };
                let time = if values.len() > 1 { number(1) } else { now() };
                return Ok(Value::Text(format_time(&format, time).into()));
            }
            "mktime" => parse_time(&text(0)),
            "system" => {
                self.flush_all()?;
                let process = host::shell(&text_of(self, &values[0]), Input::Inherited, Output::Stdout)?;
                f64::from(host::wait(&process))
            }
            "close" => self.close(&text_of(self, &values[0]))?,
            "fflush" => {
                self.flush_all()?;
                0.0
            }
            other => return Err(format!("{other}(): invalid arguments").into()),
        }))
    }

    fn flush_all(&mut self) -> EvalResult<()> {
        self.output.flush()?;
        Ok(self.writers.values_mut().try_for_each(|writer| writer.flush())?)
    }

    /// Closes a file or command. Returns its exit code, or -1 if it is not open.
    fn close(&mut self, name: &str) -> EvalResult<f64> {
        let mut code = -1.0;
        if let Some(reader) = self.readers.remove(name) {
            code = f64::from(reader.close());
        }
        if let Some(writer) = self.writers.remove(name) {
            self.output.flush()?;
            code = f64::from(writer.close()?);
        }
        Ok(code)
    }

    fn split_into(
        &mut self,
        text: &'a Expr,
        array: &'a Expr,
        separator: Option<&'a Expr>,
    ) -> EvalResult<Value> {
        let text = self.eval(text)?;
        let text = self.text(&text);
        let parts = match separator {
            Some(Expr::Regex(pattern)) => self.split(&text, &format!("(?:{pattern})"))?,
            Some(separator) => {
                let separator = self.eval(separator)?;
                self.split(&text, &self.text(&separator))?
            }
            None => {
                let separator = self.setting(FS);
                self.split(&text, &separator)?
            }
        };
        let array = self.array_of(array)?;
        let mut array = array.borrow_mut();
        array.clear();
        for (index, part) in parts.iter().enumerate() {
            *array.get((index + 1).to_string().into()) = Value::input(part);
        }
        Ok(Value::Number(parts.len() as f64))
    }

    fn find(&mut self, text: &'a Expr, pattern: &'a Expr, groups: Option<&'a Expr>) -> EvalResult<Value> {
        let text = self.eval(text)?;
        let text = self.text(&text);
        let pattern = self.pattern(pattern)?;
        let found = pattern.captures(&text);
        let (start, length) = found.as_ref().map_or((0, -1.0), |found| {
            (
                text[..found.get(0).map_or(0, |all| all.start())].chars().count() + 1,
                found[0].chars().count() as f64,
            )
        });
        self.set(Variable::Global(RSTART), Value::Number(start as f64))?;
        self.set(Variable::Global(RLENGTH), Value::Number(length))?;
        if let Some(groups) = groups {
            let array = self.array_of(groups)?;
            array.borrow_mut().clear();
            for (index, group) in found.iter().flat_map(|found| found.iter().enumerate()) {
                *array.borrow_mut().get(index.to_string().into()) =
                    Value::input(group.map_or("", |group| group.as_str()));
            }
        }
        Ok(Value::Number(start as f64))
    }

    /// `sub` and `gsub`: substitutes in `place` (default `$0`) and returns the number of substitutions.
    fn replace(
        &mut self,
        pattern: &'a Expr,
        by: &'a Expr,
        place: Option<&'a Expr>,
        all: bool,
    ) -> EvalResult<Value> {
        let pattern = self.pattern(pattern)?;
        let by = self.eval(by)?;
        let by = self.text(&by);
        let before = match place {
            Some(place) => {
                let value = self.eval(place)?;
                self.text(&value)
            }
            None => self.record(),
        };
        let (text, count) = replace_matches(&before, &pattern, if all { 0 } else { 1 }, |found| {
            replacement(&by, found, false)
        });
        if count > 0 {
            match place {
                Some(Expr::Place(place)) => self.write_place(place, Value::Text(text.into()))?,
                Some(_) => {}
                None => self.set_record(text),
            }
        }
        Ok(Value::Number(count as f64))
    }

    /// `gensub`: returns the text with one or all matches replaced. `\1` refers to a capture group.
    fn gensub(
        &mut self,
        pattern: &'a Expr,
        by: &'a Expr,
        how: &'a Expr,
        text: Option<&'a Expr>,
    ) -> EvalResult<Value> {
        let pattern = self.pattern(pattern)?;
        let by = self.eval(by)?;
        let how = self.eval(how)?;
        let by = self.text(&by);
        let how = self.text(&how);
        let text = match text {
            Some(text) => {
                let value = self.eval(text)?;
                self.text(&value)
            }
            None => self.record(),
        };
        let which =
            if how.starts_with(['g', 'G']) { 0 } else { Value::text(&how).number().max(1.0) as usize };
        Ok(Value::Text(
            replace_matches(&text, &pattern, which, |found| replacement(&by, found, true)).0.into(),
        ))
    }

    /// Formats the arguments of `sprintf` or `printf`. The first argument is the format.
    pub(super) fn sprintf(&mut self, args: &'a [Expr]) -> EvalResult<String> {
        let values = args.iter().map(|arg| self.eval(arg)).collect::<EvalResult<Vec<Value>>>()?;
        let mut values = values.into_iter();
        let format = values.next().map(|format| self.text(&format)).unwrap_or_default();
        let mut text = String::new();
        let mut rest = &*format;
        while let Some((before, after)) = rest.split_once('%') {
            text.push_str(before);
            let end = after.find(|c: char| !"-+ #0123456789.*lh".contains(c)).unwrap_or(after.len());
            let Some(letter) = after[end..].chars().next() else {
                text.push('%');
                text.push_str(after);
                return Ok(text);
            };
            let mut flags = after[..end].replace(['l', 'h'], "");
            while flags.contains('*') {
                let number = values.next().map_or(0, |value| value.number() as i64);
                flags = flags.replacen('*', &number.to_string(), 1);
            }
            rest = &after[end + letter.len_utf8()..];
            let mut numbers = flags.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty());
            if numbers
                .any(|digits| digits.parse().is_ok_and(|width: usize| width > WIDTH_MAX) || digits.len() > 18)
            {
                return Err(format!("printf: width or precision exceeds {WIDTH_MAX}").into());
            }
            match letter {
                '%' => text.push('%'),
                'c' | 's' => {
                    let value = values.next().unwrap_or_default();
                    let shown = match &value {
                        Value::Number(code) if letter == 'c' => {
                            char::from_u32(*code as u32).map(String::from).unwrap_or_default()
                        }
                        value if letter == 'c' => self.text(value).chars().take(1).collect(),
                        value => self.text(value).to_string(),
                    };
                    text.push_str(&pad(&shown, &flags));
                }
                'd' | 'i' | 'o' | 'x' | 'X' | 'u' => {
                    let number = values.next().unwrap_or_default().number();
                    text.push_str(&format_integer(&format!("%{flags}{letter}"), number as i64));
                }
                'e' | 'E' | 'f' | 'F' | 'g' | 'G' | 'a' | 'A' => {
                    let number = values.next().unwrap_or_default().number();
                    text.push_str(&format_float(&format!("%{flags}{letter}"), number));
                }
                other => return Err(format!("%{other}: invalid format").into()),
            }
        }
        text.push_str(rest);
        Ok(text)
    }
}

fn text_of(interpreter: &Interpreter<'_>, value: &Value) -> Rc<str> {
    interpreter.text(value)
}

/// Applies the width and precision of a `%s` conversion.
fn pad(text: &str, flags: &str) -> String {
    let (width, precision) =
        flags.split_once('.').map_or((flags, None), |(width, precision)| (width, Some(precision)));
    let max_count = precision.map_or(usize::MAX, |precision| precision.parse().unwrap_or(0));
    let text: String = text.chars().take(max_count).collect();
    let width = width.trim_start_matches(['-', '+', ' ', '#', '0']).parse().unwrap_or(0);
    if flags.starts_with('-') { format!("{text:<width$}") } else { format!("{text:>width$}") }
}

/// Replaces match number `which`, or all matches if it is 0. Returns the result and the replacement count.
fn replace_matches(
    text: &str,
    pattern: &Regex,
    which: usize,
    by: impl Fn(&Captures<'_>) -> String,
) -> (String, usize) {
    let mut changed = String::new();
    let mut at = 0;
    let mut count = 0;
    for (index, found) in pattern.captures_iter(text).enumerate() {
        let Some(all) = found.get(0).filter(|_| which == 0 || which == index + 1) else { continue };
        changed.push_str(&text[at..all.start()]);
        changed.push_str(&by(&found));
        at = all.end();
        count += 1;
        if which != 0 {
            break;
        }
    }
    (changed + &text[at..], count)
}

/// Expands a replacement string: `&` is the matched text and `\&` is a literal ampersand.
fn replacement(by: &str, found: &Captures<'_>, has_groups: bool) -> String {
    let mut text = String::new();
    let mut letters = by.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '&' => text.push_str(&found[0]),
            '\\' => match letters.peek().copied() {
                Some(next @ ('&' | '\\')) => {
                    letters.next();
                    text.push(next);
                }
                Some(digit @ '0'..='9') if has_groups => {
                    letters.next();
                    let group = found.get(digit as usize - '0' as usize);
                    text.push_str(group.map_or("", |group| group.as_str()));
                }
                _ => text.push('\\'),
            },
            other => text.push(other),
        }
    }
    text
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as f64
}

/// Formats a Unix timestamp in UTC using `strftime`.
fn format_time(format: &str, seconds: f64) -> String {
    let Ok(format) = CString::new(format) else { return String::new() };
    let mut buffer = vec![0_u8; 512];
    let time = seconds as libc::time_t;
    // SAFETY: a zeroed `tm` is valid, the length matches the buffer, and all pointers outlive the calls.
    let length = unsafe {
        let mut parts: libc::tm = std::mem::zeroed();
        libc::gmtime_r(&time, &mut parts);
        libc::strftime(buffer.as_mut_ptr().cast(), buffer.len(), format.as_ptr(), &parts)
    };
    buffer.truncate(length);
    String::from_utf8_lossy(&buffer).into_owned()
}

/// Converts `YYYY MM DD HH MM SS` to a Unix timestamp. Returns -1 for invalid input.
fn parse_time(text: &str) -> f64 {
    let numbers: Vec<i32> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [year, month, day, hour, minute, second, ..] = numbers[..] else { return -1.0 };
    // SAFETY: a zeroed `tm` is valid.
    unsafe {
        let mut parts: libc::tm = std::mem::zeroed();
        (parts.tm_year, parts.tm_mon, parts.tm_mday) = (year - 1900, month - 1, day);
        (parts.tm_hour, parts.tm_min, parts.tm_sec) = (hour, minute, second);
        libc::timegm(&mut parts) as f64
    }
}
