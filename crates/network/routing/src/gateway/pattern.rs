//! The regular expressions of routes: their dialect, and a bound on what they cost.
//!
//! Patterns match bytes, as in nginx. Unicode classes are not supported, because compiling one can take
//! milliseconds and tens of kilobytes. Translation only parses patterns, and charges an estimate of their compiled
//! size to the object that has them. Gateways compile each pattern once.

use coracle_objects::work::WorkLimit;
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ast::{self, Ast, Flag, Flags};
use regex_syntax::hir::translate::TranslatorBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};

/// The cost of one pattern, in automaton states. It bounds the time to match a byte.
const PATTERN_STATES_MAX: usize = 4096;
/// The cost of all patterns of one object, which is about 500 typical paths.
const OBJECT_STATES_MAX: usize = 32_768;
/// The fixed cost of a compiled pattern.
const BASE_STATES: usize = 32;
/// Matching keeps a copy of all groups for each state. This many groups cost as much as the state itself.
const GROUPS_PER_STATE: usize = 4;
/// A backstop for the estimate.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// The size of a pattern's lazy DFA cache, of which each gateway thread has one.
const DFA_BYTES_MAX: usize = 32 << 10;

/// Why a pattern is not used. The message is shown to the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// It cannot be parsed.
    #[error("{0}")]
    Syntax(String),
    /// It exceeds the limit for one pattern.
    #[error("the regular expression is too complex")]
    TooComplex,
    /// The object's patterns exceed their limit.
    #[error("the object has too many or too complex regular expressions")]
    TooMany,
}

/// Validates the patterns of one object.
#[derive(Debug)]
pub struct Patterns(WorkLimit);

impl Default for Patterns {
    fn default() -> Self {
        Self(WorkLimit::new(OBJECT_STATES_MAX))
    }
}

impl Patterns {
    /// Checks that gateways can [`compile`] a pattern, and charges its cost to the object.
    ///
    /// # Errors
    /// If the pattern is invalid or exceeds a limit.
    pub fn check(&mut self, pattern: &str) -> Result<(), PatternError> {
        if pattern.len() > PATTERN_STATES_MAX {
            return Err(PatternError::TooComplex);
        }
        // Parsing is charged first, so that invalid patterns count too.
        if !self.0.charge(BASE_STATES + pattern.len()) {
            return Err(PatternError::TooMany);
        }
        let hir = parse(pattern)?;
        let cost =
            states(&hir).saturating_mul(1 + hir.properties().explicit_captures_len() / GROUPS_PER_STATE);
        if cost > PATTERN_STATES_MAX {
            return Err(PatternError::TooComplex);
        }
        if self.0.charge(cost.saturating_sub(pattern.len())) { Ok(()) } else { Err(PatternError::TooMany) }
    }
}

/// Compiles a pattern that [`Patterns::check`] has accepted. Returns `None` for others that are invalid.
#[must_use]
pub fn compile(pattern: &str) -> Option<Regex> {
    let mut builder = RegexBuilder::new(pattern);
    builder.unicode(false).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(DFA_BYTES_MAX).build().ok()
}

fn parse(pattern: &str) -> Result<Hir, PatternError> {
    let ast = ast::parse::Parser::new().parse(pattern).map_err(|error| syntax(error.kind()))?;
    ast::visit(&ast, NoUnicode)?;
    let mut translator = TranslatorBuilder::new().unicode(false).utf8(false).build();
    translator.translate(pattern, &ast).map_err(|error| syntax(error.kind()))
}

fn syntax(cause: &impl ToString) -> PatternError {
    PatternError::Syntax(cause.to_string())
}

/// Estimates the states of the automaton. The parser limits the depth of the recursion.
fn states(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(Class::Bytes(class)) => 1 + class.ranges().len() / 8,
        // An alternation of characters.
        HirKind::Class(Class::Unicode(class)) => 4 * class.ranges().len(),
        HirKind::Capture(group) => states(&group.sub).saturating_add(2),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            states(&repetition.sub).saturating_add(1).saturating_mul(copies as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(states).fold(1, usize::saturating_add)
        }
    }
}

/// Rejects the flag that would enable Unicode classes again.
struct NoUnicode;

impl ast::Visitor for NoUnicode {
    type Output = ();
    type Err = PatternError;

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), PatternError> {
        let flags: Option<&Flags> = match ast {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        match flags.and_then(|flags| flags.flag_state(Flag::Unicode)) {
            Some(true) => Err(syntax(&"the flag u is not supported")),
            _ => Ok(()),
        }
    }

    fn finish(self) -> Result<(), PatternError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_patterns_compile() {
        for pattern in [r"(?i)^/api(/|$)(.*)", r"^/\w{1,500}/[^/]+\d$", "/café", r"(?i)[\s\S]{2000}"] {
            assert_eq!(Patterns::default().check(pattern), Ok(()), "{pattern}");
            assert!(compile(pattern).is_some(), "{pattern}");
        }
    }

    // Threat model: Expensive expressions
    #[test]
    fn rejects_expensive_patterns() {
        for pattern in ["(a{100}){100}", &"(a)".repeat(200), &"a".repeat(5000)] {
            assert_eq!(Patterns::default().check(pattern), Err(PatternError::TooComplex), "{pattern}");
        }
        for pattern in [r"(?u)\w", r"(?iu:\w)", r"\pL", "("] {
            assert!(matches!(Patterns::default().check(pattern), Err(PatternError::Syntax(_))), "{pattern}");
        }
        let mut patterns = Patterns::default();
        let accepted =
            (0..2000).filter(|n| patterns.check(&format!("(?i)^(?:/service-{n}(/|$)(.*))")).is_ok());
        assert!((400..600).contains(&accepted.count()));
    }
}
