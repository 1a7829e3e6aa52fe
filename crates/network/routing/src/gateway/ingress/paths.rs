//! Translates an Ingress path to matchers and their precedence.
//!
//! As in ingress-nginx, all paths of a host are case-insensitive regexes if one of its Ingresses uses regexes.
//! Paths without special characters are still compared as text, which needs no compilation.

use std::cmp::Reverse;

use crate::gateway::pattern::{PatternError, Patterns};
use crate::gateway::table::{Matcher, PathMatch};

/// The characters that have a meaning in a regex.
const SPECIAL: [char; 14] = ['\\', '.', '^', '$', '*', '+', '?', '|', '(', ')', '[', ']', '{', '}'];

/// The position of a route among those of its host; the lesser is tried first. Exact paths come first. The rest is
/// the order of ingress-nginx: the longest text, and then the one that sorts last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Precedence {
    is_inexact: bool,
    length: Reverse<usize>,
    text: Reverse<String>,
}

impl Precedence {
    pub(super) fn new(text: &str, is_exact: bool) -> Self {
        Self { is_inexact: !is_exact, length: Reverse(text.len()), text: Reverse(text.to_owned()) }
    }
}

/// A path of an Ingress, and the settings that affect how it matches.
pub(super) struct Path<'a> {
    pub(super) text: &'a str,
    pub(super) path_type: &'a str,
    /// Whether its own Ingress uses regexes.
    pub(super) uses_regex: bool,
    /// Whether any Ingress of its host does.
    pub(super) host_uses_regex: bool,
    /// Whether it has access control or is closed. Such a path must not match less than its author expects.
    pub(super) is_protected: bool,
    /// Whether its Ingress has invalid or unsupported access control.
    pub(super) is_closed: bool,
}

impl Path<'_> {
    /// Returns the matchers, and an error if the path is written as a regex but is not usable as one.
    pub(super) fn matchers(
        &self,
        patterns: &mut Patterns,
    ) -> (Vec<(Precedence, Matcher)>, Option<PatternError>) {
        let text = self.text;
        let is_exact = self.path_type == "Exact";
        let is_pattern = self.uses_regex && !is_exact;
        let mut matchers = if is_pattern { Vec::new() } else { self.literal_matchers() };
        let mut error = None;
        if is_pattern || (self.host_uses_regex && text.contains(SPECIAL)) {
            let is_whole = is_exact && !self.is_protected;
            let regex = format!("(?i)^(?:{text}){}", if is_whole { "$" } else { "" });
            error = patterns.check(&regex).err();
            if error.is_none() {
                matchers.push((Precedence::new(text, false), matcher(PathMatch::Regex(regex), false)));
            }
        }
        let prefix = literal_prefix(text).trim_end_matches('/');
        let similar = || matcher(PathMatch::StartsWith(prefix.to_owned()), true);
        if error.is_some() && self.is_protected {
            // It takes the place of the regex, whose requests would otherwise go to an open route.
            matchers.push((Precedence::new(text, false), similar()));
        } else if self.is_closed && !is_exact {
            // The controller that the Ingress was written for may support wildcards or ignore case.
            matchers.push((Precedence::new(&format!("{prefix}/*"), false), similar()));
        }
        (matchers, error.filter(|_| is_pattern))
    }

    fn literal_matchers(&self) -> Vec<(Precedence, Matcher)> {
        let text = self.text;
        let ignores_case = self.host_uses_regex;
        let starts_with =
            (Precedence::new(text, false), matcher(PathMatch::StartsWith(text.to_owned()), ignores_case));
        // A regex of ingress-nginx is not anchored at its end. An open `Exact` path stays exact nevertheless.
        let (precedence, path, is_unanchored) = match self.path_type {
            "Exact" => (Precedence::new(text, true), PathMatch::Exact(text.to_owned()), self.is_protected),
            "Prefix" => {
                let prefix = text.trim_end_matches('/');
                let precedence = Precedence::new(&format!("{prefix}/"), false);
                (precedence, PathMatch::Prefix(prefix.to_owned()), prefix == text)
            }
            _ => return vec![starts_with],
        };
        let mut matchers = vec![(precedence, matcher(path, ignores_case))];
        if self.host_uses_regex && is_unanchored {
            matchers.push(starts_with);
        }
        matchers
    }
}

fn matcher(path: PathMatch, ignores_case: bool) -> Matcher {
    Matcher { path, ignores_case, ..Matcher::default() }
}

/// The text that every match starts with if `path` is a regex.
fn literal_prefix(path: &str) -> &str {
    let (literal, rest) = path.split_at(path.find(SPECIAL).unwrap_or(path.len()));
    let mut depth = 0_usize;
    let mut characters = rest.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            '|' if depth == 0 => return "",
            _ => {}
        }
    }
    // These quantifiers can make the last character optional.
    let mut required = literal.chars();
    if rest.starts_with(['?', '*', '{']) {
        required.next_back();
    }
    required.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_prefix_covers_every_match() {
        for (path, prefix) in [
            ("/admin", "/admin"),
            ("/admin(/|$)(?!x)", "/admin"),
            ("/admins?", "/admin"),
            ("/admin/*", "/admin"),
            (r"/a\(|/b", ""),
        ] {
            assert_eq!(literal_prefix(path), prefix, "{path}");
        }
    }
}
