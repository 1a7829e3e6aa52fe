//! The matches of HTTPRoutes and GRPCRoutes as conditions on requests, and their precedence.

use super::conditions::Fault;
use super::objects::{Comparison, GrpcMethod, MatchSpec, MethodSpec};
use crate::gateway::pattern::Patterns;
use crate::gateway::table::{Matcher, PathMatch, ValueMatch};

/// Of two matches for one host, the greater wins. The fields are the specification's criteria, in its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Precedence {
    path: PathPrecedence,
    has_method: bool,
    headers: usize,
    query: usize,
}

/// Precedence by path type, then length. The specification leaves regular expressions open; they rank above
/// prefixes, or the prefix `/` would shadow them all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PathPrecedence {
    Prefix(usize),
    Regex(usize),
    Grpc { service: usize, method: usize },
    Exact,
}

/// Translates one match. Fails for an invalid regular expression.
pub(super) fn translate(spec: &MatchSpec, patterns: &mut Patterns) -> Result<(Matcher, Precedence), Fault> {
    let ((path, path_precedence), method) = match &spec.method {
        Some(MethodSpec::Grpc(method)) => (grpc_path(method, patterns)?, None),
        Some(MethodSpec::Http(method)) => (http_path(spec.path.as_ref(), patterns)?, Some(method.clone())),
        None => (http_path(spec.path.as_ref(), patterns)?, None),
    };
    let headers = values(&spec.headers, str::to_ascii_lowercase, patterns)?;
    let query = values(&spec.query_params, str::to_owned, patterns)?;
    let precedence = Precedence {
        path: path_precedence,
        has_method: method.is_some(),
        headers: headers.len(),
        query: query.len(),
    };
    Ok((Matcher { path, ignores_case: false, method, headers, query }, precedence))
}

fn http_path(
    path: Option<&Comparison>,
    patterns: &mut Patterns,
) -> Result<(PathMatch, PathPrecedence), Fault> {
    let Some(Comparison { r#type, value, .. }) = path else {
        return Ok((PathMatch::default(), PathPrecedence::Prefix(0)));
    };
    Ok(match r#type.as_str() {
        "Exact" => (PathMatch::Exact(value.clone()), PathPrecedence::Exact),
        "RegularExpression" => {
            (PathMatch::Regex(anchored(value, patterns)?), PathPrecedence::Regex(value.len()))
        }
        _ => {
            let prefix = value.trim_end_matches('/');
            (PathMatch::Prefix(prefix.to_owned()), PathPrecedence::Prefix(prefix.len()))
        }
    })
}

/// A gRPC call has the path `/service/method`.
fn grpc_path(spec: &GrpcMethod, patterns: &mut Patterns) -> Result<(PathMatch, PathPrecedence), Fault> {
    let GrpcMethod { r#type, service, method } = spec;
    let mut segment =
        |pattern: &str| if pattern.is_empty() { Ok("[^/]+".to_owned()) } else { group(pattern, patterns) };
    let name = service.trim_start_matches('.');
    let path = if r#type == "RegularExpression" {
        PathMatch::Regex(format!("^/{}/{}$", segment(unanchored(service))?, segment(unanchored(method))?))
    } else if service.is_empty() {
        PathMatch::Regex(format!("^/[^/]+/{}$", regex::escape(method)))
    } else if method.is_empty() {
        PathMatch::Prefix(format!("/{name}"))
    } else {
        PathMatch::Exact(format!("/{name}/{method}"))
    };
    Ok((path, PathPrecedence::Grpc { service: service.len(), method: method.len() }))
}

/// Anchors would match nothing in the middle of a path.
fn unanchored(pattern: &str) -> &str {
    pattern.trim_start_matches('^').trim_end_matches('$')
}

/// Translates header or query matches. Only the first entry for each name counts.
fn values(
    comparisons: &[Comparison],
    normalize: fn(&str) -> String,
    patterns: &mut Patterns,
) -> Result<Vec<(String, ValueMatch)>, Fault> {
    let mut values: Vec<(String, ValueMatch)> = Vec::new();
    for Comparison { r#type, name, value } in comparisons {
        let name = normalize(name);
        if values.iter().all(|(earlier, _)| *earlier != name) {
            let is_regex = r#type == "RegularExpression";
            values.push((
                name,
                if is_regex {
                    ValueMatch::Regex(anchored(value, patterns)?)
                } else {
                    ValueMatch::Exact(value.clone())
                },
            ));
        }
    }
    Ok(values)
}

/// An expression has to match the whole of a path or value, as in Envoy.
fn anchored(pattern: &str, patterns: &mut Patterns) -> Result<String, Fault> {
    Ok(format!("^{}$", group(pattern, patterns)?))
}

/// Wraps a pattern in a group. It is also validated on its own, so that it cannot escape the group.
fn group(pattern: &str, patterns: &mut Patterns) -> Result<String, Fault> {
    let group = format!("(?:{pattern})");
    match patterns.check(&group).and_then(|()| Patterns::default().check(pattern)) {
        Ok(()) => Ok(group),
        Err(error) => {
            let message = format!("{pattern:?} is not a valid RE2 regular expression: {error}");
            Err(Fault::new("UnsupportedValue", message))
        }
    }
}
