//! Parses `.env` files, which have no specification. A value is accepted if python-dotenv and npm's dotenv read it
//! alike. Errors never contain a value.

use std::collections::BTreeMap;

use coracle_apps_types::validation::is_variable_name;
use coracle_hint::Hints;

const USE_SINGLE_QUOTES: &str = "to store the value as it is, put it in single quotes";
const USE_SECRET_SET: &str = "to store any value as it is, use `coracle app secret set`, or send JSON";

/// An entry is malformed, or the libraries disagree on its value.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub(crate) struct Error {
    /// Where the entry starts, counted from 1.
    line: usize,
    problem: Problem,
    #[source]
    hints: Hints,
}

#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
enum Problem {
    #[error("expected NAME=VALUE")]
    Assignment,
    #[error("expected a closing quote at the end of the value")]
    Quote,
    #[error("ambiguous `#`: it can start a comment or be part of the value")]
    Hash,
    #[error("ambiguous backslash in quotes: it can start an escape sequence or be part of the value")]
    Backslash,
    #[error("ambiguous backticks: they can be quotes or be part of the value")]
    Backticks,
    #[error("ambiguous `${{...}}`: it can refer to a variable or be part of the value")]
    Reference,
}

impl Problem {
    fn hints(self) -> Hints {
        match self {
            Self::Assignment => "start comments with `#`, and put values with several lines in quotes".into(),
            Self::Quote => USE_SECRET_SET.into(),
            Self::Hash => [USE_SINGLE_QUOTES, "to start a comment, put a space before it"].into(),
            Self::Backslash => ["write the value without escape sequences or quotes", USE_SECRET_SET].into(),
            Self::Backticks | Self::Reference => USE_SINGLE_QUOTES.into(),
        }
    }
}

/// Returns the values by name. The last entry with a name applies.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<String, String>, Error> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut values = BTreeMap::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = split_line(rest).1.trim_start();
            continue;
        }
        let (name, value, after) = entry(rest).map_err(|problem| {
            let line = text[..text.len() - rest.len()].matches('\n').count() + 1;
            Error { line, problem, hints: problem.hints() }
        })?;
        values.insert(name.to_owned(), value);
        rest = after.trim_start();
    }
    Ok(values)
}

/// Returns the name and value of the entry that `text` starts with, and the text after it.
fn entry(text: &str) -> Result<(&str, String, &str), Problem> {
    let (name, _) = split_line(text).0.split_once('=').ok_or(Problem::Assignment)?;
    let rest = &text[name.len() + 1..];
    let exported = name.strip_prefix("export").filter(|name| name.starts_with(is_blank));
    let name = exported.unwrap_or(name).trim();
    if !is_variable_name(name) {
        return Err(Problem::Assignment);
    }

    let mut characters = rest.trim_start_matches(is_blank).chars();
    let first = characters.next();
    let (value, rest) = match first {
        Some(quote @ ('"' | '\'')) => quoted(characters.as_str(), quote)?,
        Some('`') if characters.as_str().contains('`') => return Err(Problem::Backticks),
        _ => unquoted(rest)?,
    };

    // Only python-dotenv expands references. As in a shell, single quotes state that there are none.
    let has_reference = value.split_once("${").is_some_and(|(_, after)| after.contains('}'));
    if has_reference && first != Some('\'') {
        return Err(Problem::Reference);
    }
    Ok((name, value, rest))
}

/// `text` starts after the equals sign.
fn unquoted(text: &str) -> Result<(String, &str), Problem> {
    let (line, rest) = split_line(text);
    let value = match line.split_once('#') {
        None => line,
        Some((value, _)) if value.ends_with(is_blank) => value,
        Some(_) => return Err(Problem::Hash),
    };
    Ok((value.trim().to_owned(), rest))
}

/// `text` starts after the opening quote.
fn quoted(text: &str, quote: char) -> Result<(String, &str), Problem> {
    let mut value = String::new();
    let mut characters = text.chars();
    loop {
        match characters.next().ok_or(Problem::Quote)? {
            '\\' => match (quote, characters.next().ok_or(Problem::Quote)?) {
                ('"', 'n') => value.push('\n'),
                ('"', 'r') => value.push('\r'),
                // Only python-dotenv decodes these.
                (_, '\\' | '\'') | ('"', '"' | 'a' | 'b' | 'f' | 't' | 'v') => {
                    return Err(Problem::Backslash);
                }
                (_, other) => value.extend(['\\', other]),
            },
            character if character == quote => break,
            character => value.push(character),
        }
    }

    let (trailer, rest) = split_line(characters.as_str());
    match trailer.trim_start().chars().next() {
        None | Some('#') => Ok((value, rest)),
        Some(_) => Err(Problem::Quote),
    }
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn is_blank(character: char) -> bool {
    character.is_whitespace() && character != '\n'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_what_the_libraries_agree_on() {
        for (text, expected) in [
            (r#"A=["https://a.test","https://b.test"]"#, r#"["https://a.test","https://b.test"]"#),
            (r#"A={"key": "a\nb", "n": 1}"#, r#"{"key": "a\nb", "n": 1}"#),
            ("A=pa'ss\nB=wo'rd", "pa'ss"),
            ("A=My Shop", "My Shop"),
            (r"A=C:\Users\ann\", r"C:\Users\ann\"),
            (r"A=\\server\share", r"\\server\share"),
            (r"A='C:\Users\ann'", r"C:\Users\ann"),
            (r#"A="C:\Windows""#, r"C:\Windows"),
            ("A=pa$PATH$ # note", "pa$PATH$"),
            ("A=a=b==", "a=b=="),
            ("A=`a", "`a"),
            ("# Comment\r\n\r\n  export\tA = b \r\n", "b"),
            ("A=b\rB=c", "b"),
            ("A=\nB=c", ""),
            ("A= # note", ""),
            ("A=old\nA=new", "new"),
            ("A=\" a # 'b' \"# note", " a # 'b' "),
            ("A=\"two\r\nlines\"\nB=c", "two\nlines"),
            (r#"A="a\r\nb""#, "a\r\nb"),
            (r#"A='{"a": "b\n#"}' # note"#, r#"{"a": "b\n#"}"#),
        ] {
            assert_eq!(parse(text).unwrap()["A"], expected, "{text}");
        }
    }

    #[test]
    fn single_quotes_retain_references() {
        assert_eq!(parse("A='${B}'").unwrap()["A"], "${B}");
    }

    #[test]
    fn rejects_ambiguous_entries_with_their_line() {
        for (entry, problem) in [
            ("A", Problem::Assignment),
            ("A: secret", Problem::Assignment),
            ("set A=secret", Problem::Assignment),
            ("=secret", Problem::Assignment),
            ("A='secret", Problem::Quote),
            ("A='secret's'", Problem::Quote),
            (r#"A="{"secret": 1}""#, Problem::Quote),
            ("A=secret#1", Problem::Hash),
            ("A=#secret", Problem::Hash),
            (r#"A="secret\"s""#, Problem::Backslash),
            (r#"A="C:\Users\ann""#, Problem::Backslash),
            (r"A='\\secret'", Problem::Backslash),
            ("A=`secret`", Problem::Backticks),
            ("A=secret${B}", Problem::Reference),
            ("A=\"secret${B:-c}\"", Problem::Reference),
        ] {
            let error = parse(&format!("B='1\r\n2'\r\n\r\n{entry}\r\nC=3")).unwrap_err();
            assert_eq!((error.line, error.problem), (4, problem), "{entry}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
