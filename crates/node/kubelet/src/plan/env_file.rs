//! Env files (KEP-3721): lines of `NAME='value'`, a subset of shell syntax that all shells parse alike.

use std::collections::HashMap;

const BLANK: [char; 2] = [' ', '\t'];

/// The file has a syntax error.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// A parsed env file.
#[derive(Debug, Clone)]
pub struct EnvFile {
    /// The first value of each variable.
    values: HashMap<String, String>,
    /// Whether parsing stopped at a syntax error.
    is_malformed: bool,
}

impl EnvFile {
    /// Parses a file up to its first syntax error.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut values = HashMap::new();
        let is_malformed = read(text, &mut values).is_err();
        Self { values, is_malformed }
    }

    /// The value of `key`, if any. A syntax error after its line is ignored.
    pub(super) fn value(&self, key: &str) -> Result<Option<&str>, Malformed> {
        match self.values.get(key) {
            None if self.is_malformed => Err(Malformed),
            found => Ok(found.map(String::as_str)),
        }
    }
}

fn read(text: &str, values: &mut HashMap<String, String>) -> Result<(), Malformed> {
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n']);
        if rest.is_empty() {
            return Ok(());
        }
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        if line.starts_with('#') {
            rest = next;
            continue;
        }
        let (name, _) = line.split_once('=').ok_or(Malformed)?;
        if name.is_empty() || name.ends_with(BLANK) {
            return Err(Malformed);
        }
        // A quoted value may span lines.
        let (_, raw) = rest.split_once('=').ok_or(Malformed)?;
        let (value, next) = match raw.strip_prefix('\'') {
            Some(quoted) => {
                let (value, after) = quoted.split_once('\'').ok_or(Malformed)?;
                let (comment, next) = after.split_once('\n').unwrap_or((after, ""));
                let comment = comment.trim();
                if !comment.is_empty() && !comment.starts_with('#') {
                    return Err(Malformed);
                }
                (value, next)
            }
            // As in a shell, a blank after `=` leaves the variable empty.
            None if raw.starts_with(BLANK) => ("", next),
            None => return Err(Malformed),
        };
        values.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        rest = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted() {
        let file = "# first\n\n  A='one two' # said\nB='x=1\n y'\r\nC= 'nothing'\nD=''\n";
        let cases =
            [("A", Some("one two")), ("B", Some("x=1\n y")), ("C", Some("")), ("D", Some("")), ("E", None)];
        for (key, expected) in cases {
            assert_eq!(EnvFile::parse(file).value(key), Ok(expected), "{key}");
        }
        for malformed in ["A", "='x'", "A ='x'", "A=x", "A='x", "A='x' y", "A=\"x\""] {
            assert_eq!(EnvFile::parse(malformed).value("A"), Err(Malformed), "{malformed}");
        }
        assert_eq!(EnvFile::parse("A='x'\nB").value("A"), Ok(Some("x")));
    }
}
