//! Request matching and path rewriting.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_routing::gateway::table::{PathChange, PathMatch, ValueMatch};
use coracle_routing::gateway::{pattern, table};
use http::request::Parts;
use http::{HeaderName, Method};
use percent_encoding::percent_decode_str;
use regex::bytes::Regex;

/// A template is not expanded beyond this; no URI may be as long.
const PATH_BYTES_MAX: usize = 64 << 10;

/// A cache of compiled regexes, kept across table rebuilds.
#[derive(Debug, Default)]
pub(crate) struct Regexes(HashMap<String, Arc<Regex>>);

impl Regexes {
    fn get(&mut self, text: &str) -> Option<Arc<Regex>> {
        if !self.0.contains_key(text) {
            self.0.insert(text.to_owned(), Arc::new(pattern::compile(text)?));
        }
        self.0.get(text).cloned()
    }

    pub(super) fn prune(&mut self) {
        self.0.retain(|_, regex| Arc::strong_count(regex) > 1);
    }
}

/// See [`table::Matcher`].
#[derive(Debug, Default)]
pub(crate) struct Matcher {
    path: PathMatch,
    /// `path` without percent-encoding, if it has any.
    decoded_path: Option<Box<PathMatch>>,
    ignores_case: bool,
    /// The compiled `path`, if that is a regex.
    regex: Option<Arc<Regex>>,
    method: Option<Method>,
    headers: Vec<(HeaderName, Value)>,
    query: Vec<(String, Value)>,
}

/// See [`ValueMatch`].
#[derive(Debug)]
pub(super) enum Value {
    Exact(String),
    Regex(Arc<Regex>),
}

impl Matcher {
    /// Returns `None` if a header name, the method or a regex is invalid.
    pub(super) fn new(matcher: &table::Matcher, regexes: &mut Regexes) -> Option<Self> {
        let regex = if let PathMatch::Regex(text) = &matcher.path { Some(regexes.get(text)?) } else { None };
        let mut value = |value: &ValueMatch| Value::new(value, regexes);
        let headers =
            matcher.headers.iter().map(|(name, expected)| Some((name.parse().ok()?, value(expected)?)));
        let headers = headers.collect::<Option<_>>()?;
        let query = matcher
            .query
            .iter()
            .map(|(name, expected)| Some((name.clone(), value(expected)?)))
            .collect::<Option<_>>()?;
        let method = matcher.method.as_deref().map(str::parse).transpose().ok()?;
        Some(Self {
            path: matcher.path.clone(),
            decoded_path: decode(&matcher.path).map(Box::new),
            ignores_case: matcher.ignores_case,
            regex,
            method,
            headers,
            query,
        })
    }

    /// Whether a request matches if its path is `path`.
    pub(super) fn matches(&self, request: &Parts, path: &str) -> bool {
        self.matches_path(&self.path, path) && self.matches_other_parts(request)
    }

    /// Like [`Self::matches`], but `path` may also be the decoded form of the route's path.
    pub(super) fn matches_any_spelling(&self, request: &Parts, path: &str) -> bool {
        let matches_decoded =
            self.decoded_path.as_ref().is_some_and(|decoded| self.matches_path(decoded, path));
        (matches_decoded || self.matches_path(&self.path, path)) && self.matches_other_parts(request)
    }

    /// Whether the route names one path.
    pub(super) fn is_exact(&self) -> bool {
        matches!(self.path, PathMatch::Exact(_))
    }

    fn matches_other_parts(&self, request: &Parts) -> bool {
        let has_header = |(name, value): &(HeaderName, Value)| {
            request
                .headers
                .get_all(name)
                .iter()
                .any(|given| given.to_str().is_ok_and(|text| value.matches(text)))
        };
        let has_parameter = |(name, value): &(String, Value)| {
            let mut parameters = form_urlencoded::parse(request.uri.query().unwrap_or_default().as_bytes());
            parameters.find(|(given, _)| given == name).is_some_and(|(_, text)| value.matches(&text))
        };
        self.method.as_ref().is_none_or(|method| *method == request.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }

    fn matches_path(&self, pattern: &PathMatch, path: &str) -> bool {
        let after = |start: &str| {
            let (head, rest) = path.split_at_checked(start.len())?;
            (head == start || (self.ignores_case && head.eq_ignore_ascii_case(start))).then_some(rest)
        };
        match pattern {
            PathMatch::Exact(exact) => after(exact).is_some_and(str::is_empty),
            PathMatch::Prefix(prefix) => {
                after(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            PathMatch::StartsWith(start) => after(start).is_some(),
            PathMatch::Regex(_) => self.regex.as_ref().is_some_and(|regex| regex.is_match(path.as_bytes())),
        }
    }

    /// Rewrites a matched path. The result starts with a slash and keeps its percent-encoding, so nothing in
    /// it can terminate the request line.
    pub(super) fn change_path(&self, path: &str, change: &PathChange) -> String {
        let changed = match (change, &self.path) {
            (PathChange::Prefix(new), PathMatch::Prefix(old)) => {
                format!("{}{}", new.trim_end_matches('/'), path.get(old.len()..).unwrap_or_default())
            }
            (PathChange::Full(new) | PathChange::Prefix(new), _) => new.clone(),
            (PathChange::Template(template), _) => self.expand(path, template),
        };
        if changed.starts_with('/') { changed } else { format!("/{changed}") }
    }

    /// Expands a template as nginx does: `$1x` is the first capture followed by `x`.
    fn expand(&self, path: &str, template: &str) -> String {
        let captures = self.regex.as_ref().and_then(|regex| regex.captures(path.as_bytes()));
        let mut pieces = template.split('$');
        let mut expanded = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            if expanded.len() > PATH_BYTES_MAX {
                break;
            }
            match piece.chars().next().and_then(|first| first.to_digit(10)) {
                Some(number) => {
                    let capture = captures.as_ref().and_then(|all| all.get(number as usize));
                    expanded.extend([
                        capture.and_then(|capture| path.get(capture.range())).unwrap_or_default(),
                        &piece[1..],
                    ]);
                }
                None => expanded.extend(["$", piece]),
            }
        }
        expanded
    }
}

impl Value {
    /// Returns `None` if a regex is invalid.
    pub(super) fn new(value: &ValueMatch, regexes: &mut Regexes) -> Option<Self> {
        match value {
            ValueMatch::Exact(text) => Some(Self::Exact(text.clone())),
            ValueMatch::Regex(text) => regexes.get(text).map(Self::Regex),
        }
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => text == exact,
            Self::Regex(regex) => regex.is_match(text.as_bytes()),
        }
    }
}

/// Removes the percent-encoding from a literal path. Returns `None` if there is none.
fn decode(path: &PathMatch) -> Option<PathMatch> {
    let decoded =
        |text: &str| text.contains('%').then(|| percent_decode_str(text).decode_utf8_lossy().into_owned());
    match path {
        PathMatch::Exact(text) => decoded(text).map(PathMatch::Exact),
        PathMatch::Prefix(text) => decoded(text).map(PathMatch::Prefix),
        PathMatch::StartsWith(text) => decoded(text).map(PathMatch::StartsWith),
        PathMatch::Regex(_) => None,
    }
}
