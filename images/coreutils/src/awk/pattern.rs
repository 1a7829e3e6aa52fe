//! Translates POSIX extended regular expressions to the syntax of the `regex` crate.

use regex::Regex;

/// Compiles a POSIX extended regular expression.
pub fn compile(pattern: &str) -> Result<Regex, String> {
    Regex::new(&translate(pattern)).map_err(|_| format!("/{pattern}/: invalid pattern"))
}

/// Converts to `regex` syntax by escaping literal braces and nested brackets.
fn translate(pattern: &str) -> String {
    let mut text = String::new();
    let mut rest = pattern;
    while let Some(next) = rest.chars().next() {
        let mut length = next.len_utf8();
        match next {
            '\\' => match rest[1..].chars().next() {
                Some('<' | '>' | 'y') => {
                    text.push_str("\\b");
                    length += 1;
                }
                Some(escaped) => {
                    // An unknown escape matches the character itself.
                    let is_plain = escaped.is_ascii_alphanumeric() && !"BsSwWntrfv".contains(escaped)
                        || !escaped.is_ascii();
                    text.extend((!is_plain).then_some('\\').into_iter().chain([escaped]));
                    length += escaped.len_utf8();
                }
                None => text.push_str("\\\\"),
            },
            '{' => {
                let end = rest.find('}').unwrap_or(0);
                let is_count = end > 1 && rest[1..end].chars().all(|c| c.is_ascii_digit() || c == ',');
                text.push_str(if is_count && !rest[1..].starts_with(',') { "{" } else { "\\{" });
            }
            '[' => {
                length = bracket_length(rest);
                let inner = &rest[1..length - usize::from(length > 1)];
                let (sign, inner) = inner.strip_prefix('^').map_or(("", inner), |inner| ("^", inner));
                text.extend(["[", sign]);
                bracketed(inner, &mut text);
                text.push(']');
            }
            other => text.push(other),
        }
        rest = &rest[length..];
    }
    text
}

/// Returns the length of a bracket expression. A leading `]` is literal.
fn bracket_length(text: &str) -> usize {
    let first = 1 + usize::from(text[1..].starts_with('^'));
    let mut at = first + usize::from(text[first..].starts_with(']'));
    while let Some(next) = text[at..].chars().next() {
        if text[at..].starts_with("[:") {
            at += text[at..].find(":]").map_or(1, |end| end + 2);
            continue;
        }
        at += next.len_utf8();
        match next {
            ']' => return at,
            '\\' => at += text[at..].chars().next().map_or(0, char::len_utf8),
            _ => {}
        }
    }
    text.len()
}

fn bracketed(inner: &str, text: &mut String) {
    let mut rest = inner;
    while let Some(next) = rest.chars().next() {
        if let Some(end) = rest.find(":]").filter(|_| rest.starts_with("[:")) {
            text.push_str(&rest[..end + 2]);
            rest = &rest[end + 2..];
            continue;
        }
        rest = &rest[next.len_utf8()..];
        match next {
            '\\' => {
                text.push('\\');
                text.extend(rest.chars().next());
                rest = &rest[rest.chars().next().map_or(0, char::len_utf8)..];
            }
            '[' | ']' | '&' | '~' => text.extend(['\\', next]),
            other => text.push(other),
        }
    }
}
