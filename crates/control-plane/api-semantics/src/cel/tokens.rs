//! Preprocessing that works around limitations of the parser.
//!
//! The parser treats `!!x` as `!x` and visits the operand twice, so nesting takes exponential time. It also
//! reads a whole chain such as `a.b.c` or `1 + 1 + 1` before it applies its depth limit, which can take seconds.

use std::sync::LazyLock;

use regex::Regex;

/// Maximum number of chain links in an expression, which bounds the time of the parser.
const LINKS_MAX: usize = 1_000;
/// Operators that extend a chain.
const LINKS: [&str; 14] = [".", "[", "+", "-", "*", "/", "%", "<", "<=", ">", ">=", "==", "!=", "in"];
/// Other tokens that are followed by an operand.
const OPENINGS: [&str; 8] = ["(", "{", ",", "?", ":", "&&", "||", "!"];

/// Matches one CEL token. Of alternatives with a common prefix, the longer comes first.
static TOKEN: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let escape = r#"\\(?:[abfnrtv"'\\?`]|[0-3][0-7]{2}|[xX][0-9A-Fa-f]{2}|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8})"#;
    let text = format!(
        r#"[bB]?(?:"""(?:{escape}|[^\\])*?"""|'''(?:{escape}|[^\\])*?'''|"(?:{escape}|[^\\"\n\r])*"|'(?:{escape}|[^\\'\n\r])*')"#
    );
    let tokens = [
        r#"[bB]?[rR](?:"""(?s:.*?)"""|'''(?s:.*?)'''|"[^"\n\r]*"|'[^'\n\r]*')"#,
        text.as_str(),
        r"//[^\n]*",
        r"`[A-Za-z0-9_./ -]+`",
        r"[0-9]*\.[0-9]+(?:[eE][+-]?[0-9]+)?|[0-9]+[eE][+-]?[0-9]+|0x[0-9A-Fa-f]+[uU]?|[0-9]+[uU]?",
        r"[A-Za-z_][A-Za-z0-9_]*",
        r"[\t \r\n\x0c]+",
        r"&&|\|\||[=!<>]=|[-<>\[\]{}().,!?:+*/%]",
    ];
    Regex::new(&tokens.join("|")).ok()
});

/// Replaces pairs of unary `!` or `-` with spaces, preserving all offsets.
///
/// # Errors
/// On an invalid token, with its byte offset, or if there are too many chain links.
pub(super) fn without_double_negations(source: &str) -> Result<String, (Option<usize>, String)> {
    let mut out = String::with_capacity(source.len());
    let mut links = 0;
    let mut is_after_value = false;
    // The offset of the unary operator that is still unpaired.
    let mut sign: Option<usize> = None;
    for token in TOKEN.iter().flat_map(|token| token.find_iter(source)) {
        if token.start() > out.len() {
            break;
        }
        let text = token.as_str();
        if text.starts_with([' ', '\t', '\r', '\n', '\u{c}']) || text.starts_with("//") {
            out.push_str(text);
        } else if matches!(text, "!" | "-") && !is_after_value {
            let other = sign.filter(|at| out[*at..].starts_with(text));
            sign = other.is_none().then_some(out.len());
            match other {
                Some(at) => {
                    out.replace_range(at..=at, " ");
                    out.push(' ');
                }
                None => out.push_str(text),
            }
        } else {
            out.push_str(text);
            sign = None;
            let is_link = LINKS.contains(&text);
            links += usize::from(is_link);
            is_after_value = !is_link && !OPENINGS.contains(&text);
        }
    }
    if let Some(unexpected) = source[out.len()..].chars().next() {
        return Err((Some(out.len()), format!("Syntax error: token recognition error at: '{unexpected}'")));
    }
    if links > LINKS_MAX {
        return Err((None, format!("expression recursion limit exceeded: {LINKS_MAX}")));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_double_negations() {
        let rows = [
            ("!!a", "  a"),
            ("! ! !a", "    !a"),
            ("a - - - b--c", "a -     b--c"),
            ("a[-1] - 1 // !!", "a[-1] - 1 // !!"),
            (r"'!!' + r'\' + !!b", r"'!!' + r'\' +   b"),
            (r#""""!!"x" """ + '\'--'"#, r#""""!!"x" """ + '\'--'"#),
        ];
        for (source, want) in rows {
            assert_eq!(without_double_negations(source).unwrap(), want, "{source}");
        }
    }

    #[test]
    fn rejects_input_unsafe_for_parser() {
        let chain = |link: &str| format!("a{}", link.repeat(LINKS_MAX + 1));
        for source in
            ["a # b", "'a", r"'\q'", "a = b", &chain(".a"), &chain("[0]"), &chain(" + a"), &chain(" in a")]
        {
            assert!(without_double_negations(source).is_err(), "{source:.20}");
        }
        assert!(without_double_negations(&format!("a in [{}]", "'x, y', ".repeat(2 * LINKS_MAX))).is_ok());
    }
}
