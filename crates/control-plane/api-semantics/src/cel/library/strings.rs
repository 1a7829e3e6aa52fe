//! The functions of strings. Positions count characters, and regular expressions have Go's syntax.

use std::fmt::Write as _;

use super::{NO_OVERLOAD, format};
use crate::cel::cost;
use crate::cel::error::EvaluationError;
use crate::cel::value::{Outcome, Value};
use crate::pattern;

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let [Value::String(text), rest @ ..] = arguments else { return NO_OVERLOAD };
    let text = text.as_str();
    Ok(match (name, rest) {
        ("contains", [Value::String(part)]) => text.contains(part.as_str()).into(),
        ("startsWith", [Value::String(part)]) => text.starts_with(part.as_str()).into(),
        ("endsWith", [Value::String(part)]) => text.ends_with(part.as_str()).into(),
        ("matches" | "find" | "findAll", [Value::String(source), limit @ ..]) => {
            search(name, text, source, limit_in(limit)?)?
        }
        ("charAt", [Value::Int(index)]) => from(text, *index)?.chars().take(1).collect::<String>().into(),
        ("indexOf", [Value::String(part)]) => index_of(text, part, 0)?,
        ("indexOf", [Value::String(part), Value::Int(start)]) => index_of(text, part, *start)?,
        ("lastIndexOf", [Value::String(part)]) => position(text, text.rfind(part.as_str())),
        ("lastIndexOf", [Value::String(part), Value::Int(start)]) => last_index_of(text, part, *start)?,
        ("lowerAscii", []) => text.to_ascii_lowercase().into(),
        ("upperAscii", []) => text.to_ascii_uppercase().into(),
        ("trim", []) => text.trim().into(),
        ("replace", [Value::String(old), Value::String(new), limit @ ..]) => {
            text.replacen(old.as_str(), new, limit_in(limit)?).into()
        }
        ("split", [Value::String(separator), limit @ ..]) => split(text, separator, limit_in(limit)?),
        ("substring", [Value::Int(start)]) => from(text, *start)?.into(),
        ("substring", [Value::Int(start), Value::Int(end)]) => substring(text, *start, *end)?,
        ("format", [Value::List(list)]) => format::format(text, &list.items)?.into(),
        ("strings.quote", []) => quote(text, false).into(),
        ("jsonpatch.escapeKey", []) => text.replace('~', "~0").replace('/', "~1").into(),
        _ => return NO_OVERLOAD,
    })
}

/// Puts a text in double quotes. Control characters without a short escape are kept, unless it `escapes_all`.
pub(super) fn quote(text: &str, escapes_all: bool) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        // Writing to a string cannot fail.
        let _ = match character {
            '\x07' => quoted.write_str(r"\a"),
            '\x08' => quoted.write_str(r"\b"),
            '\x0b' => quoted.write_str(r"\v"),
            '\x0c' => quoted.write_str(r"\f"),
            '\n' | '\r' | '\t' | '\\' | '"' => write!(quoted, "{}", character.escape_default()),
            _ if escapes_all && character.is_ascii_control() => {
                write!(quoted, r"\x{:02x}", u32::from(character))
            }
            _ => quoted.write_char(character),
        };
    }
    quoted + "\""
}

/// Reads an optional last argument. A negative limit is none.
fn limit_in(arguments: &[Value]) -> Result<usize, EvaluationError> {
    match arguments {
        [] => Ok(usize::MAX),
        [Value::Int(limit)] => Ok(usize::try_from(*limit).unwrap_or(usize::MAX)),
        _ => Err(EvaluationError::NoSuchOverload),
    }
}

fn search(name: &str, text: &str, source: &str, limit: usize) -> Outcome {
    let prefix = if name == "matches" { "" } else { "Illegal regex: " };
    let pattern = pattern::cached(source).map_err(|error| format!("{prefix}{error}"))?;
    Ok(match name {
        "matches" => pattern.is_match(text).into(),
        "find" => pattern.find(text, 1).pop().unwrap_or_default().into(),
        _ => pattern.find(text, limit.min(cost::too_many_matches(text))).into_iter().collect(),
    })
}

/// Returns the text from the character at `index` on, which may be its end.
fn from(text: &str, index: i64) -> Result<&str, EvaluationError> {
    let mut offsets = text.char_indices().map(|(offset, _)| offset).chain([text.len()]);
    let offset = usize::try_from(index).ok().and_then(|index| offsets.nth(index));
    offset.and_then(|offset| text.get(offset..)).ok_or_else(|| format!("index out of range: {index}").into())
}

fn substring(text: &str, start: i64, end: i64) -> Outcome {
    if start > end {
        return Err(format!("invalid substring range. start: {start}, end: {end}").into());
    }
    let rest = from(text, start)?;
    Ok(rest.strip_suffix(from(text, end)?).unwrap_or_default().into())
}

/// Converts the byte offset of a match to its position, which is -1 if there is none.
fn position(text: &str, offset: Option<usize>) -> Value {
    let before = offset.and_then(|offset| text.get(..offset));
    before.map_or(Value::Int(-1), |before| before.chars().count().into())
}

fn index_of(text: &str, part: &str, start: i64) -> Outcome {
    search_from(text, part, start, |offset| Some(offset + text.get(offset..)?.find(part)?))
}

fn last_index_of(text: &str, part: &str, start: i64) -> Outcome {
    search_from(text, part, start, |offset| {
        let end = (offset..=offset + part.len()).rev().find(|end| text.is_char_boundary(*end))?;
        text.get(..end)?.rfind(part)
    })
}

/// `find` gets the byte offset of `start`, and returns that of the match.
fn search_from(text: &str, part: &str, start: i64, find: impl Fn(usize) -> Option<usize>) -> Outcome {
    match from(text, start) {
        _ if part.is_empty() => Ok(Value::Int(start)),
        Err(error) if start < 0 => Err(error),
        Err(_) | Ok("") => Ok(Value::Int(-1)),
        Ok(rest) => Ok(position(text, find(text.len() - rest.len()))),
    }
}

fn split(text: &str, separator: &str, limit: usize) -> Value {
    if !separator.is_empty() {
        return text.splitn(limit, separator).collect();
    }
    // Each character is a part, and the last part has the rest.
    let mut starts = text.char_indices().map(|(offset, _)| offset).take(limit).peekable();
    std::iter::from_fn(|| text.get(starts.next()?..starts.peek().copied().unwrap_or(text.len()))).collect()
}
