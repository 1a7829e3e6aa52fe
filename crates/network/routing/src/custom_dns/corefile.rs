//! The syntax of CoreDNS's [Corefile](https://coredns.io/manual/toc/#configuration): lines of words, each with
//! an optional block in braces.

use std::iter::Peekable;
use std::str::Chars;

/// Maximum nesting of blocks, which bounds recursion. A file with deeper blocks is rejected.
const DEPTH_MAX: usize = 8;

/// A line and its block.
#[derive(Debug, Default)]
pub(super) struct Directive {
    /// Counted from 1.
    pub(super) line: usize,
    pub(super) words: Vec<String>,
    pub(super) block: Vec<Directive>,
}

/// A file's braces do not match, or are nested too deeply.
#[derive(Debug, thiserror::Error)]
#[error("unbalanced braces")]
pub(super) struct UnbalancedBraces;

/// Parses a file.
pub(super) fn parse(text: &str) -> Result<Vec<Directive>, UnbalancedBraces> {
    let lines = text.lines().zip(1..);
    let mut words = lines.flat_map(|(text, line)| split(text).into_iter().map(move |word| (line, word)));
    parse_block(&mut words, 0)
}

fn parse_block(
    words: &mut dyn Iterator<Item = (usize, String)>,
    depth: usize,
) -> Result<Vec<Directive>, UnbalancedBraces> {
    let mut directives: Vec<Directive> = Vec::new();
    while let Some((line, word)) = words.next() {
        match (word.as_str(), directives.last_mut()) {
            ("{", Some(last)) if depth < DEPTH_MAX => last.block = parse_block(words, depth + 1)?,
            ("}", _) if depth > 0 => return Ok(directives),
            ("{" | "}", _) => return Err(UnbalancedBraces),
            (_, Some(last)) if last.line == line && last.block.is_empty() => last.words.push(word),
            _ => directives.push(Directive { line, words: vec![word], block: Vec::new() }),
        }
    }
    if depth == 0 { Ok(directives) } else { Err(UnbalancedBraces) }
}

/// Splits a line into words and quoted strings, up to a comment.
fn split(line: &str) -> Vec<String> {
    let mut chars = line.chars().peekable();
    let mut words = Vec::new();
    while let Some(&next) = chars.peek() {
        match next {
            '#' => break,
            '"' => words.push(chars.by_ref().skip(1).take_while(|char| *char != '"').collect()),
            _ if next.is_whitespace() => {
                chars.next();
            }
            _ => words.push(unquoted(&mut chars)),
        }
    }
    words
}

fn unquoted(chars: &mut Peekable<Chars<'_>>) -> String {
    std::iter::from_fn(|| chars.next_if(|char| !char.is_whitespace() && *char != '#')).collect()
}
