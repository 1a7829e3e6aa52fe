//! Regular expressions in Go's syntax, translated for the `regex` crate.

use regex::{Regex, RegexBuilder};

/// How far to look ahead for the end of a class (`:alpha:]`), a count (`3,5}`) or an escape's braces. This
/// keeps translation linear even if they are never closed.
const LOOKAHEAD_BYTES_MAX: usize = 64;

/// The size limit of a pattern's lazy DFA cache.
const DFA_BYTES_MAX: usize = 1 << 16;

/// Compiles a pattern, limiting its compiled size to `bytes_max`.
///
/// # Errors
/// [`regex::Error::Syntax`] if it is invalid, another error if it is too large.
pub(crate) fn compile(pattern: &str, bytes_max: usize) -> Result<Regex, regex::Error> {
    let pattern = translate(pattern);
    RegexBuilder::new(&pattern).size_limit(bytes_max).dfa_size_limit(DFA_BYTES_MAX).build()
}

/// Escapes what is literal in Go: a `[` inside a class, and a `{` that starts no count. Also makes groups
/// non-capturing: captures are never used and take far more memory.
fn translate(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut chars = pattern.chars();
    let mut in_class = false;
    while let Some(one) = chars.next() {
        let rest = chars.as_str();
        if one == '\\'
            && let Some(class) = ascii_class(rest)
        {
            out.push_str(class);
            chars.next();
            continue;
        }
        // `length` is how many following bytes belong to this token and are copied verbatim.
        let (is_literal, length) = match one {
            '\\' => (false, escape_length(rest)),
            '[' if !in_class => {
                in_class = true;
                let negation = usize::from(rest.starts_with('^'));
                // A bracket that comes first does not close the class.
                (false, negation + usize::from(rest[negation..].starts_with(']')))
            }
            '[' => match lookahead(rest).find(":]") {
                Some(end) if rest.starts_with(':') => (false, end + ":]".len()),
                _ => (true, 0),
            },
            ']' => {
                in_class = false;
                (false, 0)
            }
            '{' => (!in_class && !begins_count(rest), 0),
            _ => (false, 0),
        };
        if is_literal {
            out.push('\\');
        }
        out.push(one);
        if one == '(' && !in_class && !rest.starts_with('?') {
            out.push_str("?:");
        }
        let (taken, left) = rest.split_at(length);
        out.push_str(taken);
        chars = left.chars();
    }
    out
}

/// Expands `\d`, `\s`, `\w` and their negations, which are ASCII-only in Go. The Unicode classes are so large
/// that repeating one would exceed the size limit.
fn ascii_class(rest: &str) -> Option<&'static str> {
    Some(match rest.chars().next()? {
        'd' => "[0-9]",
        'D' => "[^0-9]",
        's' => r"[\t\n\f\r ]",
        'S' => r"[^\t\n\f\r ]",
        'w' => "[0-9A-Za-z_]",
        'W' => "[^0-9A-Za-z_]",
        _ => return None,
    })
}

/// The first `LOOKAHEAD_BYTES_MAX` bytes of `text`.
fn lookahead(text: &str) -> &str {
    &text[..text.floor_char_boundary(LOOKAHEAD_BYTES_MAX)]
}

/// The bytes of an escape after its backslash: a character, and what it has in braces (`\p{Greek}`).
fn escape_length(rest: &str) -> usize {
    let first = rest.chars().next().map_or(0, char::len_utf8);
    let has_braces = rest.starts_with(['p', 'P', 'x']) && rest[first..].starts_with('{');
    lookahead(rest).find('}').filter(|_| has_braces).map_or(first, |end| end + 1)
}

/// Whether what follows a `{` makes it a count: `3}`, `3,}` or `3,5}`.
fn begins_count(rest: &str) -> bool {
    let Some((count, _)) = lookahead(rest).split_once('}') else { return false };
    let (min, max) = count.split_once(',').unwrap_or((count, ""));
    !min.is_empty() && [min, max].iter().all(|number| number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_semantics_match_go() {
        let rows = [
            ("^[a-z]{2,3}$", "abc", "abcd"),
            ("^{.*}$", "{x}", "x"),
            ("^[^[]+$", "a]", "a["),
            ("^[][]+$", "[]", "a"),
            ("^[[:alpha:]_]+$", "a_", "a["),
            (r"^\p{Greek}\x{61}\{$", "αa{", "αa"),
            (r"^a\[b{1,}$", "a[bb", "a["),
            (r"^(a|(?i)b)\([(]$", "B((", "c(("),
            (r"^\S{1,500}$", "aé", "a b"),
            (r"^[\w-.]{1,500}$", "a-b.c", "é"),
            (r"^[^\s\d]+\\d$", r"a\d", r"1\d"),
        ];
        for (pattern, good, bad) in rows {
            let compiled = compile(pattern, 1 << 20).unwrap();
            assert!(compiled.is_match(good) && !compiled.is_match(bad), "{pattern}");
        }
        for pattern in ["[", "(a", "a)", "*a", "(?=a)", "a\\"] {
            assert!(matches!(compile(pattern, 1 << 20), Err(regex::Error::Syntax(_))), "{pattern}");
        }
    }
}
