//! Parses the parts of a pattern that match one character: literals, escapes and classes.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use super::PatternError;

const INVALID_RANGE: &str = "invalid character class range";
/// The number of character ranges that a pattern's classes may be built from, which bounds the parser's time
/// and memory. `\pL` has about 700. A pattern with more is too large.
const RANGES_MAX: usize = 1 << 19;
/// Case folding visits each character of a class. This many count as one range.
const FOLDED_PER_RANGE: usize = 16;

/// The POSIX classes, as pairs of first and last characters.
const POSIX: [(&str, &[u8]); 14] = [
    ("alnum", b"09AZaz"),
    ("alpha", b"AZaz"),
    ("ascii", b"\0\x7f"),
    ("blank", b"\t\t  "),
    ("cntrl", b"\0\x1f\x7f\x7f"),
    ("digit", b"09"),
    ("graph", b"!~"),
    ("lower", b"az"),
    ("print", b" ~"),
    ("punct", b"!/:@[`{~"),
    ("space", b"\t\r  "),
    ("upper", b"AZ"),
    ("word", b"09AZ__az"),
    ("xdigit", b"09AFaf"),
];
/// Go accepts only the full names of scripts. All other names of four letters are abbreviations.
const FOUR_LETTER_SCRIPTS: [&str; 9] =
    ["ahom", "cham", "kawi", "lisu", "miao", "modi", "newa", "thai", "toto"];

/// A position in a pattern.
pub(super) struct Scanner<'a> {
    pub(super) source: &'a str,
    /// The unread part of `source`.
    pub(super) rest: &'a str,
    /// How much of [`RANGES_MAX`] is used.
    ranges: usize,
    /// Whether `rest` is known to have no `:]`, which keeps the search for it linear.
    lacks_posix_end: bool,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(source: &'a str) -> Self {
        Self { source, rest: source, ranges: 0, lacks_posix_end: false }
    }

    pub(super) fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let first = chars.next();
        self.rest = chars.as_str();
        first
    }

    /// Consumes `prefix` if it is next.
    pub(super) fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// An error about what was read since `rest` was `start`.
    pub(super) fn error(&self, reason: &'static str, start: &str) -> PatternError {
        PatternError::new(reason, &start[..start.len() - self.rest.len()])
    }

    /// Reads a bracketed class, a named class, an escape or a literal character.
    pub(super) fn class(&mut self, fold: bool) -> Result<ClassUnicode, PatternError> {
        if self.rest.starts_with('[') {
            return self.bracketed(fold);
        }
        if let Some(class) = self.escaped_class(fold)? {
            return Ok(class);
        }
        let code = self.character(self.rest)?;
        self.finish(range(code, code), fold, false)
    }

    /// Applies case folding and then negation, and charges for the work.
    pub(super) fn finish(
        &mut self,
        mut class: ClassUnicode,
        fold: bool,
        negated: bool,
    ) -> Result<ClassUnicode, PatternError> {
        let folded: usize = if fold { class.iter().map(ClassUnicodeRange::len).sum() } else { 0 };
        self.ranges += class.ranges().len() + folded / FOLDED_PER_RANGE;
        if self.ranges > RANGES_MAX {
            return Err(PatternError::too_large(self.source));
        }
        if fold {
            class.case_fold_simple();
        }
        if negated {
            class.negate();
        }
        Ok(class)
    }

    fn bracketed(&mut self, fold: bool) -> Result<ClassUnicode, PatternError> {
        let start = self.rest;
        self.next();
        let negated = self.eat("^");
        let mut ranges = Vec::new();
        // The first item may be a closing bracket.
        loop {
            ranges.extend_from_slice(self.bracketed_item(fold, start)?.ranges());
            if self.eat("]") {
                return self.finish(ClassUnicode::new(ranges), false, negated);
            }
        }
    }

    fn bracketed_item(&mut self, fold: bool, bracket: &str) -> Result<ClassUnicode, PatternError> {
        if let Some(class) = self.posix_class(fold)? {
            return Ok(class);
        }
        if let Some(class) = self.escaped_class(fold)? {
            return Ok(class);
        }
        let start = self.rest;
        let first = self.character(bracket)?;
        let is_range = self.rest.len() > 1 && !self.rest.starts_with("-]") && self.eat("-");
        let last = if is_range { self.character(bracket)? } else { first };
        if last < first {
            return Err(self.error(INVALID_RANGE, start));
        }
        self.finish(range(first, last), fold, false)
    }

    /// Reads a class such as `[:alpha:]`, if one is next.
    fn posix_class(&mut self, fold: bool) -> Result<Option<ClassUnicode>, PatternError> {
        let start = self.rest;
        let Some(inner) = start.strip_prefix("[:").filter(|_| !self.lacks_posix_end) else { return Ok(None) };
        let Some((name, rest)) = inner.split_once(":]") else {
            self.lacks_posix_end = true;
            return Ok(None);
        };
        self.rest = rest;
        let (negated, name) = split_negation(name);
        let known = POSIX.iter().find(|(known, _)| *known == name);
        let (_, pairs) = known.ok_or_else(|| self.error(INVALID_RANGE, start))?;
        self.finish(ascii_class(pairs), fold, negated).map(Some)
    }

    /// Reads a class such as `\d` or `\p{Greek}`, if one is next.
    fn escaped_class(&mut self, fold: bool) -> Result<Option<ClassUnicode>, PatternError> {
        let start = self.rest;
        let [b'\\', letter, ..] = start.as_bytes() else { return Ok(None) };
        let pairs: &[u8] = match letter.to_ascii_lowercase() {
            b'd' => b"09",
            b's' => b"\t\n\x0c\r  ",
            b'w' => b"09AZ__az",
            b'p' => b"",
            _ => return Ok(None),
        };
        self.rest = &start[2..];
        if !pairs.is_empty() {
            return self.finish(ascii_class(pairs), fold, letter.is_ascii_uppercase()).map(Some);
        }
        let (name, rest) = match self.rest.strip_prefix('{') {
            Some(inner) => inner.split_once('}').ok_or_else(|| PatternError::new(INVALID_RANGE, start))?,
            None => self.rest.split_at(self.rest.chars().next().map_or(0, char::len_utf8)),
        };
        self.rest = rest;
        let (negated, name) = split_negation(name);
        let class = unicode_class(name).ok_or_else(|| self.error(INVALID_RANGE, start))?;
        self.finish(class, fold, negated != letter.is_ascii_uppercase()).map(Some)
    }

    /// Reads a literal or escaped character, which may be a surrogate. `bracket` is the enclosing class.
    fn character(&mut self, bracket: &str) -> Result<u32, PatternError> {
        let start = self.rest;
        match self.next() {
            None => Err(PatternError::new("missing closing ]", bracket)),
            Some('\\') if self.rest.is_empty() => {
                Err(PatternError::new("trailing backslash at end of expression", ""))
            }
            Some('\\') => self.escape().ok_or_else(|| self.error("invalid escape sequence", start)),
            Some(literal) => Ok(literal.into()),
        }
    }

    /// Reads what follows a backslash.
    fn escape(&mut self) -> Option<u32> {
        let next_octal = |text: &str| text.chars().next()?.to_digit(8);
        Some(match self.next()? {
            // A single digit other than zero would be a backreference.
            first @ '0'..='7' if first == '0' || next_octal(self.rest).is_some() => {
                let mut code = first.to_digit(8)?;
                for _ in 0..2 {
                    let Some(digit) = next_octal(self.rest) else { break };
                    self.next();
                    code = code * 8 + digit;
                }
                code
            }
            'x' => self.hexadecimal()?,
            'a' => 0x07,
            't' => 0x09,
            'n' => 0x0a,
            'v' => 0x0b,
            'f' => 0x0c,
            'r' => 0x0d,
            other if other.is_ascii() && !other.is_ascii_alphanumeric() => other.into(),
            _ => return None,
        })
    }

    /// Reads two hexadecimal digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Option<u32> {
        if !self.eat("{") {
            let high = self.next()?;
            let low = self.next()?;
            return Some(high.to_digit(16)? * 16 + low.to_digit(16)?);
        }
        let mut code = self.next()?.to_digit(16)?;
        while !self.eat("}") {
            code = Some(code * 16 + self.next()?.to_digit(16)?).filter(|code| *code <= char::MAX.into())?;
        }
        Some(code)
    }
}

/// The characters from `first` to `last`. Surrogates are left out, since no text contains them.
pub(super) fn range(first: u32, last: u32) -> ClassUnicode {
    let first = char::from_u32(first).unwrap_or('\u{e000}');
    let last = char::from_u32(last).unwrap_or('\u{d7ff}');
    ClassUnicode::new((first <= last).then(|| ClassUnicodeRange::new(first, last)))
}

fn split_negation(name: &str) -> (bool, &str) {
    name.strip_prefix('^').map_or((false, name), |name| (true, name))
}

fn ascii_class(pairs: &[u8]) -> ClassUnicode {
    ClassUnicode::new(
        pairs.as_chunks().0.iter().map(|&[start, end]| ClassUnicodeRange::new(start.into(), end.into())),
    )
}

/// Looks up a general category or a script. `regex-syntax` also knows other properties and spellings.
fn unicode_class(name: &str) -> Option<ClassUnicode> {
    let name = name.replace(['_', '-', ' '], "").to_ascii_lowercase();
    if name.starts_with("is") || !name.bytes().all(|byte| byte.is_ascii_lowercase()) {
        return None;
    }
    if matches!(&*name, "cs" | "surrogate") {
        return Some(ClassUnicode::empty());
    }
    let lookup = |property: &str| regex_syntax::parse(&format!(r"\p{{{property}={name}}}")).ok();
    let may_be_script = name.len() != 4 || FOUR_LETTER_SCRIPTS.contains(&&*name);
    match lookup("gc").or_else(|| lookup("sc").filter(|_| may_be_script))?.into_kind() {
        HirKind::Class(Class::Unicode(class)) => Some(class),
        HirKind::Literal(literal) => {
            let only = std::str::from_utf8(&literal.0).ok()?.chars().next()?;
            Some(range(only.into(), only.into()))
        }
        _ => None,
    }
}
