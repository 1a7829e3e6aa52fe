//! `$(NAME)` in commands, arguments and environment values.
//!
//! `$(NAME)` becomes the variable's value, or stays as written when there is none; `$$`
//! becomes `$` and so `$$(NAME)` stays `$(NAME)`. Nothing else is special.

/// Expands `text` with the variables from `lookup`. Returns `None` if the result exceeds `bytes_max`:
/// variables that each reference the previous one twice grow exponentially.
pub fn expand<'a>(text: &str, lookup: impl Fn(&str) -> Option<&'a str>, bytes_max: usize) -> Option<String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    // No reference can start after the last `)`, so do not scan to the end for each `$(` there.
    let closing = text.rfind(')').map_or(usize::MAX, |at| text.len() - at);
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        rest = if let Some(tail) = after.strip_prefix('$') {
            out.push('$');
            tail
        } else if after.len() >= closing
            && let Some((name, tail)) = reference(after)
        {
            match lookup(name) {
                Some(value) if out.len() + value.len() > bytes_max => return None,
                Some(value) => out.push_str(value),
                None => {
                    out.push_str("$(");
                    out.push_str(name);
                    out.push(')');
                }
            }
            tail
        } else {
            out.push('$');
            after
        };
    }
    out.push_str(rest);
    (out.len() <= bytes_max).then_some(out)
}

/// The name in `(NAME)` and what follows it.
fn reference(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix('(')?.split_once(')')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_escapes_and_leftovers() {
        let lookup = |name: &str| match name {
            "A" => Some("1"),
            "EMPTY" => Some(""),
            _ => None,
        };
        for (text, expected) in [
            ("$(A)-$(A)", "1-1"),
            ("$(NOPE)", "$(NOPE)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$(EMPTY)x", "x"),
            ("cost: 5$", "cost: 5$"),
            ("$(A", "$(A"),
            ("$A", "$A"),
            ("", ""),
        ] {
            assert_eq!(expand(text, lookup, 10).as_deref(), Some(expected), "{text}");
        }
        assert_eq!(expand("$(A)$(A)", lookup, 1), None);
        assert_eq!(expand("aa", lookup, 1), None);
    }
}
