//! Regular expressions with the syntax and semantics of Go's `regexp` package, for CRD patterns and CEL.
//!
//! The dialects of Go and of the `regex` crate differ in too many details to translate one into the other.
//! So `syntax` parses Go's, `alphabet` shrinks its Unicode classes, and `regex-automata` does the matching.

mod alphabet;
mod cache;
mod class;
mod syntax;

use regex_automata::meta::{Config, Regex};
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::hir::{Class, Hir, Repetition};

use alphabet::Alphabet;
use syntax::{Node, Parsed};

pub use cache::cached;

/// The size limit of a pattern's lazy DFA cache, in bytes. A slower engine takes over if it is too small.
const DFA_BYTES_MAX: usize = 1 << 16;
/// A backstop for the parser's size estimate, in bytes. A larger automaton is an error.
const COMPILED_BYTES_MAX: usize = 8 << 20;

/// An invalid pattern. The message is Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {reason}: `{fragment}`")]
pub struct PatternError {
    reason: &'static str,
    fragment: String,
}

impl PatternError {
    fn new(reason: &'static str, fragment: &str) -> Self {
        Self { reason, fragment: fragment.to_owned() }
    }

    fn too_large(source: &str) -> Self {
        Self::new("expression too large", source)
    }
}

/// A compiled pattern.
#[derive(Debug)]
pub struct Pattern {
    /// Matches text that `alphabet` has translated.
    regex: Regex,
    alphabet: Alphabet,
}

/// Validates a pattern, which is much cheaper than compiling it.
///
/// # Errors
/// If Go would reject it, or it exceeds a size limit.
pub fn check(source: &str) -> Result<(), PatternError> {
    analyze(source).map(drop)
}

fn analyze(source: &str) -> Result<(Parsed, Alphabet), PatternError> {
    let parsed = syntax::parse(source)?;
    let alphabet = Alphabet::new(&parsed.classes).ok_or_else(|| PatternError::too_large(source))?;
    Ok((parsed, alphabet))
}

impl Pattern {
    /// Compiles a pattern. Prefer [`cached`].
    ///
    /// # Errors
    /// See [`check`].
    pub fn new(source: &str) -> Result<Self, PatternError> {
        let (parsed, alphabet) = analyze(source)?;
        let classes = parsed.classes.iter().map(|class| Class::Unicode(alphabet.translate_class(class)));
        let classes: Vec<Hir> = classes.map(Hir::class).collect();
        let config = Config::new()
            .which_captures(WhichCaptures::Implicit)
            .nfa_size_limit(Some(COMPILED_BYTES_MAX))
            .hybrid_cache_capacity(DFA_BYTES_MAX)
            .dfa(false)
            .onepass(false);
        let regex = Regex::builder().configure(config).build_from_hir(&to_hir(parsed.root, &classes));
        Ok(Self { regex: regex.map_err(|_| PatternError::too_large(source))?, alphabet })
    }

    /// Whether the pattern matches anywhere in `text`.
    #[must_use]
    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(&*self.alphabet.translate(text))
    }

    /// The first `limit` matches that do not overlap.
    #[must_use]
    pub fn find<'t>(&self, text: &'t str, limit: usize) -> Vec<&'t str> {
        let translated = self.alphabet.translate(text);
        // Both texts have the same number of characters, and the offsets of matches never decrease.
        let mut offsets = translated.char_indices().zip(text.char_indices()).peekable();
        let mut original = |offset: usize| {
            while offsets.next_if(|((at, _), _)| *at < offset).is_some() {}
            offsets.peek().map_or(text.len(), |(_, (at, _))| *at)
        };
        let matches = self.regex.find_iter(&*translated).take(limit);
        matches.map(|found| &text[original(found.start())..original(found.end())]).collect()
    }

    fn size_bytes(&self) -> usize {
        self.regex.memory_usage() + self.alphabet.size_bytes()
    }
}

/// The parser limits the depth of the recursion.
fn to_hir(node: Node, classes: &[Hir]) -> Hir {
    let all = |nodes: Vec<Node>| nodes.into_iter().map(|node| to_hir(node, classes)).collect();
    match node {
        Node::Class(index) => classes[index].clone(),
        Node::Look(look) => Hir::look(look),
        Node::Concat(nodes) => Hir::concat(all(nodes)),
        Node::Alternation(nodes) => Hir::alternation(all(nodes)),
        Node::Repeat { min, max, greedy, node } => {
            Hir::repetition(Repetition { min, max, greedy, sub: Box::new(to_hir(*node, classes)) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_unicode_classes_stay_small() {
        let pattern = Pattern::new(r"^[\p{L}\p{N} ]{1,1000}$").unwrap();
        assert!(pattern.is_match(&"é漢7 ".repeat(250)) && !pattern.is_match("é→"));
        assert!(pattern.size_bytes() < 1 << 19, "{}", pattern.size_bytes());
    }

    // Threat model: CEL expressions and patterns; Expensive expressions
    #[test]
    fn rejects_patterns_that_exceed_a_limit() {
        let negated: String = ('\u{4e00}'..'\u{5e00}').map(|one| format!("[^{one}]")).collect();
        let rows = [
            ("[a-z]{1000}".repeat(100), "expression too large"),
            (format!("[{}]", r"\pL".repeat(10_000)), "expression too large"),
            (format!("(?i)[{}]", r"\x00-\x{10FFFF}".repeat(1000)), "expression too large"),
            (negated, "expression too large"),
            ("(".repeat(100_000), "expression nests too deeply"),
            (format!("a{}", "*(?i)".repeat(1000)), "expression nests too deeply"),
        ];
        for (source, reason) in rows {
            assert_eq!(check(&source).unwrap_err().reason, reason, "{source:.40}");
        }
    }

    #[test]
    fn patterns_just_within_the_limits_compile() {
        let deep = format!("{}a{}", "(b".repeat(120), ")*".repeat(120));
        for source in [deep, r"\w{0,1000}".repeat(12), r"\pL{1000}".repeat(12)] {
            Pattern::new(&source).unwrap();
        }
    }
}
