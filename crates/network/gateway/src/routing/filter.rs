//! The request and response filters of rules and backends.

use std::sync::Arc;

use bytes::Bytes;
use coracle_routing::gateway::table;
use coracle_routing::gateway::table::{PathChange, Redirect, ServicePort};
use http::header::{HOST, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Uri};

use super::cors::Cors;
use super::fields::{is_alias, is_named};
use super::matcher::Matcher;
use crate::refusal::Refusal;
use crate::upstream::Upstream;

/// Headers that frame a message: a filter that changed them could smuggle a request past the gateway.
const FRAMING: [&str; 4] = ["content-length", "transfer-encoding", "connection", "upgrade"];

/// See [`table::Filter`].
#[derive(Debug)]
pub(crate) enum Filter {
    RequestHeaders(HeaderChanges),
    ResponseHeaders(HeaderChanges),
    Redirect(Redirect),
    RedirectTo { url: String, status: u16 },
    RequireTls,
    Rewrite { host: Option<HeaderValue>, path: Option<PathChange> },
    Mirror { upstream: Arc<Upstream>, numerator: u32, denominator: u32 },
    Cors(Box<Cors>),
}

/// See [`table::HeaderChanges`].
#[derive(Debug)]
pub(crate) struct HeaderChanges {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    remove: Vec<HeaderName>,
}

/// The scheme, host and port that the client requested.
pub(crate) struct Origin<'a> {
    pub(crate) has_tls: bool,
    /// Without a port.
    pub(crate) host: &'a str,
    /// The listener's port, as in API objects.
    pub(crate) port: u16,
    /// Maps a port in API objects to the one this client can reach.
    pub(crate) reachable_port: &'a dyn Fn(u16) -> u16,
}

/// The outcome of a request filter.
pub(crate) enum Verdict<'a> {
    Continue,
    /// Continue, and send a copy to this upstream.
    Mirror(&'a Arc<Upstream>),
    Respond(Response<Bytes>),
}

impl Filter {
    pub(super) fn new(
        filter: &table::Filter,
        upstream: &mut dyn FnMut(&ServicePort) -> Arc<Upstream>,
    ) -> Self {
        match filter {
            table::Filter::RequestHeaders(changes) => Self::RequestHeaders(HeaderChanges::new(changes)),
            table::Filter::ResponseHeaders(changes) => Self::ResponseHeaders(HeaderChanges::new(changes)),
            table::Filter::Redirect(redirect) => Self::Redirect(redirect.clone()),
            table::Filter::RedirectTo { url, status } => {
                Self::RedirectTo { url: url.clone(), status: *status }
            }
            table::Filter::RequireTls => Self::RequireTls,
            table::Filter::Rewrite { host, path } => {
                Self::Rewrite { host: host.as_ref().and_then(|host| host.parse().ok()), path: path.clone() }
            }
            table::Filter::Mirror { target, numerator, denominator } => {
                Self::Mirror { upstream: upstream(target), numerator: *numerator, denominator: *denominator }
            }
            table::Filter::Cors(cors) => Self::Cors(Box::new(Cors::new(cors))),
        }
    }

    /// Applies the filter to a request that `matcher` has matched.
    pub(crate) fn on_request(
        &self,
        request: &mut Parts,
        matcher: &Matcher,
        origin: &Origin<'_>,
    ) -> Result<Verdict<'_>, Refusal> {
        match self {
            Self::RequestHeaders(changes) => {
                changes.remove_aliases(&mut request.headers);
                changes.apply(&mut request.headers);
            }
            Self::Redirect(redirect) => {
                return redirect_to(&location(redirect, request, matcher, origin), redirect.status);
            }
            Self::RedirectTo { url, status } => return redirect_to(url, *status),
            Self::RequireTls if !origin.has_tls => {
                let redirect = Redirect { scheme: Some("https".to_owned()), ..Redirect::default() };
                return redirect_to(&location(&redirect, request, matcher, origin), 308);
            }
            Self::Rewrite { host, path } => {
                if let Some(host) = host {
                    request.headers.insert(HOST, host.clone());
                }
                if let Some(change) = path {
                    request.uri = rewrite_uri(&request.uri, matcher, change)?;
                }
            }
            Self::Mirror { upstream, numerator, denominator } => {
                if rand::random_range(0..*denominator.max(&1)) < *numerator {
                    return Ok(Verdict::Mirror(upstream));
                }
            }
            Self::Cors(cors) => {
                return Ok(cors.preflight(request).map_or(Verdict::Continue, Verdict::Respond));
            }
            Self::ResponseHeaders(_) | Self::RequireTls => {}
        }
        Ok(Verdict::Continue)
    }

    /// Applies the filter to a response. `origin` is the request's `Origin` header.
    pub(crate) fn on_response(&self, headers: &mut HeaderMap, origin: Option<&HeaderValue>) {
        match self {
            Self::ResponseHeaders(changes) => changes.apply(headers),
            Self::Cors(cors) => cors.set_response_headers(headers, origin),
            _ => {}
        }
    }
}

impl HeaderChanges {
    /// Invalid header names and values are skipped.
    fn new(changes: &table::HeaderChanges) -> Self {
        let name = |name: &String| {
            name.parse::<HeaderName>().ok().filter(|header| !FRAMING.contains(&header.as_str()))
        };
        let pair = |(key, value): &(String, String)| Some((name(key)?, value.parse().ok()?));
        Self {
            set: changes.set.iter().filter_map(pair).collect(),
            add: changes.add.iter().filter_map(pair).collect(),
            remove: changes.remove.iter().filter_map(name).collect(),
        }
    }

    /// Removes the headers that a backend could mistake for one that is set or removed.
    fn remove_aliases(&self, headers: &mut HeaderMap) {
        let is_changed = |header: &HeaderName| {
            let mut names = self.set.iter().map(|(name, _)| name).chain(&self.remove);
            names.any(|name| is_named(header, name.as_str()))
        };
        let aliases: Vec<HeaderName> =
            headers.keys().filter(|header| is_alias(header) && is_changed(header)).cloned().collect();
        for alias in aliases {
            headers.remove(alias);
        }
    }

    fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
    }
}

/// Rewrites the path, rejecting traversal: cutting `/static../secret` mid-segment leaves a `..` that would
/// escape the new prefix.
fn rewrite_uri(uri: &Uri, matcher: &Matcher, change: &PathChange) -> Result<Uri, Refusal> {
    let target = with_query(matcher.change_path(uri.path(), change), uri);
    let uri = Uri::try_from(target).ok().filter(|uri| !uri.path().split('/').any(is_path_traversal));
    uri.ok_or(Refusal::bad_request("invalid path after rewrite"))
}

/// Whether some backends treat a path segment as `..`: either exactly `..`, or `..` next to an encoded slash,
/// a backslash or a `;`.
pub(crate) fn is_path_traversal(segment: &str) -> bool {
    segment.contains("..") && {
        let plain = segment.to_ascii_lowercase().replace("%2f", "/").replace("%5c", "/");
        plain.split(['/', '\\']).any(|part| part.split(';').next() == Some(".."))
    }
}

fn with_query(mut path: String, uri: &Uri) -> String {
    if let Some(query) = uri.query() {
        path.push(if path.contains('?') { '&' } else { '?' });
        path.push_str(query);
    }
    path
}

fn location(redirect: &Redirect, request: &Parts, matcher: &Matcher, origin: &Origin<'_>) -> String {
    let well_known = |scheme| if scheme == "https" { 443 } else { 80 };
    let scheme = redirect.scheme.as_deref().unwrap_or(if origin.has_tls { "https" } else { "http" });
    let implied = if redirect.scheme.is_some() { well_known(scheme) } else { origin.port };
    let port = redirect.port.unwrap_or_else(|| (origin.reachable_port)(implied));
    let port = if port == well_known(scheme) { String::new() } else { format!(":{port}") };
    let path = request.uri.path();
    let path =
        redirect.path.as_ref().map_or_else(|| path.to_owned(), |change| matcher.change_path(path, change));
    format!(
        "{scheme}://{}{port}{}",
        redirect.host.as_deref().unwrap_or(origin.host),
        with_query(path, &request.uri)
    )
}

fn redirect_to(location: &str, status: u16) -> Result<Verdict<'static>, Refusal> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::FOUND);
    let location = location.parse().map_err(|_| Refusal::bad_request("invalid redirect location"))?;
    response.headers_mut().insert(LOCATION, location);
    Ok(Verdict::Respond(response))
}
