//! Checks an expression's tokens before it is parsed.
//!
//! The parser reads a whole chain such as `a.b.c` or `1 + 1 + 1` before it applies its depth limit, which can take
//! seconds.

use std::sync::LazyLock;

use regex::Regex;

/// Maximum number of chain links in an expression, which bounds the time of the parser.
const LINKS_MAX: usize = 1_000;
/// Operators that extend a chain.
const LINKS: [&str; 14] = [".", "[", "+", "-", "*", "/", "%", "<", "<=", ">", ">=", "==", "!=", "in"];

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

/// Counts the chain links outside of strings and comments.
///
/// # Errors
/// On an invalid token, with its byte offset, or if there are too many chain links.
pub(super) fn check(source: &str) -> Result<(), (Option<usize>, String)> {
    let mut end = 0;
    let mut links = 0;
    for token in TOKEN.iter().flat_map(|token| token.find_iter(source)) {
        if token.start() > end {
            break;
        }
        end = token.end();
        links += usize::from(LINKS.contains(&token.as_str()));
    }

    if let Some(unexpected) = source[end..].chars().next() {
        return Err((Some(end), format!("Syntax error: token recognition error at: '{unexpected}'")));
    }
    if links > LINKS_MAX {
        return Err((None, format!("expression recursion limit exceeded: {LINKS_MAX}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_input_unsafe_for_parser() {
        let chain = |link: &str| format!("a{}", link.repeat(LINKS_MAX + 1));
        for source in
            ["a # b", "'a", r"'\q'", "a = b", &chain(".a"), &chain("[0]"), &chain(" + a"), &chain(" in a")]
        {
            assert!(check(source).is_err(), "{source:.20}");
        }
        assert!(check(&format!("a in [{}]", "'x, y', ".repeat(2 * LINKS_MAX))).is_ok());
    }
}
