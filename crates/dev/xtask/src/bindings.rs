//! Rejects two ways of compressing bindings: `let (a, b) = (x, y);`, and closure parameters named `it`.
//!
//! The check reads tokens instead of a syntax tree, so it also covers the bodies of macros.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Returns a message for each violation in a source file.
pub fn check_file(name: &str, text: &str) -> Vec<String> {
    let mut violations = Vec::new();
    match text.parse() {
        Ok(tokens) => check_tokens(name, tokens, &mut violations),
        Err(error) => violations.push(format!("{name}: {error}")),
    }
    violations
}

fn check_tokens(name: &str, tokens: TokenStream, violations: &mut Vec<String>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    for (index, token) in tokens.iter().enumerate() {
        let advice = match token {
            TokenTree::Ident(word) if word == "it" => {
                "name the variable after what it holds, instead of `it`"
            }
            TokenTree::Ident(word) if word == "let" && binds_tuple_literal(&tokens[index + 1..]) => {
                "give each binding its own `let` statement"
            }
            TokenTree::Group(group) => {
                check_tokens(name, group.stream(), violations);
                continue;
            }
            _ => continue,
        };
        violations.push(format!("{name}:{}: {advice}", token.span().start().line));
    }
}

/// Whether the tokens after a `let` are `(..) = (..);`, with or without a type. `if let` and `let else` test several
/// values at once, and are allowed.
fn binds_tuple_literal(tokens: &[TokenTree]) -> bool {
    let Some(equals) = tokens.iter().position(|token| is_punct(token, '=')) else { return false };
    let [value, end, ..] = &tokens[equals + 1..] else { return false };
    is_tuple(&tokens[0]) && is_tuple(value) && is_punct(end, ';')
}

fn is_tuple(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

#[cfg(test)]
mod tests {
    use super::check_file;

    #[test]
    fn rejects_shared_lets_and_unnamed_parameters() {
        for (code, count) in [
            ("let (a, mut b) =\n(f(\")\"), 2);", 1),
            ("let (a, b): (u8, u8) = (1, 2);", 1),
            ("select! { _ = x => { let (a, b) = (1, 2); } }", 1),
            ("pods.map(|(_, it)| 1)", 1),
            ("let (a, b) = channel();", 0),
            ("let (a, b) = (0..9).partition(is_even);", 0),
            ("let pair = (1, 2);", 0),
            ("let (Some(a), Some(b)) = (x, y) else { return };", 0),
            ("f(\"|it|\"); // it", 0),
        ] {
            assert_eq!(check_file("a.rs", code).len(), count, "{code}");
        }
    }
}
