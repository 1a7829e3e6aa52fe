//! HTTP routes. A route is exact (`/a`), has parameters (`/users/:id`), or ends in a wildcard (`/a/...`).
//!
//! Matching uses `routefinder`, as Spin does: from left to right, literal segments take precedence over
//! parameters, and parameters over wildcards. Of several triggers with the same route, the last one wins.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::{HeaderMap, HeaderName, StatusCode};
use routefinder::{RouteSpec, Segment};

/// The host serves all paths with this prefix. Those other than [`HEALTH_PATH`] and [`INFO_PATH`] get 404.
pub const WELL_KNOWN_PREFIX: &str = "/.well-known/spin/";
/// The path that responds with `OK`.
pub const HEALTH_PATH: &str = "/.well-known/spin/health";
/// The path that responds with [`App::info`](crate::App::info).
pub const INFO_PATH: &str = "/.well-known/spin/info";
/// The client address of a request from another component.
pub const CHAINED_CLIENT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// The prefix of the request headers that carry route parameters.
pub const PARAMETER_HEADER_PREFIX: &str = "spin-path-match-";

/// Maximum length of a route including the base, in bytes, since parsing takes quadratic time. Longer routes are
/// rejected.
const ROUTE_BYTES_MAX: usize = 1024;
/// The suffix of a route that matches everything below it.
const WILDCARD: &str = "/...";

/// A route is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid route {route:?}: {problem}")]
pub struct InvalidRoute {
    /// The route.
    pub route: String,
    /// The reason.
    pub problem: String,
}

/// An HTTP trigger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The route as written. A private endpoint has none, and only service chaining reaches it.
    pub pattern: Option<String>,
    /// What handles its requests.
    pub target: Target,
}

/// What handles a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The component with this id.
    Component(String),
    /// The host, with a fixed response.
    Static(Box<StaticResponse>),
}

/// A response that needs no component.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaticResponse {
    /// Its status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: std::sync::Arc<[u8]>,
}

/// An application's routes.
#[derive(Debug)]
pub struct Router {
    base: String,
    routes: Vec<Route>,
    /// Maps to indexes of `routes`.
    table: routefinder::Router<usize>,
}

impl Router {
    /// Builds a router whose routes are all below `base`, which is usually `/`.
    ///
    /// # Errors
    /// For the first invalid route.
    pub fn new(base: &str, routes: Vec<Route>) -> Result<Self, InvalidRoute> {
        let mut specs: Vec<(RouteSpec, usize)> = Vec::new();
        for (index, route) in routes.iter().enumerate() {
            let Some(pattern) = &route.pattern else { continue };
            let spec = parse(&with_base(base, pattern))
                .map_err(|problem| InvalidRoute { route: pattern.clone(), problem })?;
            match specs.iter_mut().find(|(_, earlier)| routes[*earlier].pattern == route.pattern) {
                Some((_, earlier)) => *earlier = index,
                None => specs.push((spec, index)),
            }
        }
        let mut table = routefinder::Router::new();
        for (spec, index) in specs {
            // Insert one at a time: the order of `RouteSpec` is not total, so collecting could panic in a sort.
            let Ok(()) = table.add(spec, index);
        }
        Ok(Self { base: base.to_owned(), routes, table })
    }

    /// The prefix of all routes.
    #[must_use]
    pub fn base(&self) -> &str {
        &self.base
    }

    /// All routes in the application's order, including private and shadowed ones.
    #[must_use]
    pub fn routes(&self) -> &[Route] {
        &self.routes
    }

    /// Finds the route for a request's path, which has no query and is not percent-decoded. The caller handles
    /// [`WELL_KNOWN_PREFIX`] first.
    #[must_use]
    pub fn route(&self, path: &str) -> Option<Match<'_>> {
        let found = self.table.best_match(path)?;
        let route = self.routes.get(*found.handler())?;
        let captures = found.captures();
        // The captured wildcard lacks the slashes around it.
        let slash = if path.ends_with('/') { "/" } else { "" };
        let path_info = match captures.wildcard() {
            None => String::new(),
            Some("") => slash.to_owned(),
            Some(rest) => format!("/{rest}{slash}"),
        };
        let parameters: Vec<(String, String)> = captures
            .params()
            .iter()
            .map(|parameter| (parameter_header(parameter.name()), parameter.value().to_owned()))
            .collect();
        let pattern = route.pattern.as_deref()?;
        Some(Match { target: &route.target, base: &self.base, pattern, path_info, parameters })
    }

    /// Routes a request for `<component>.spin.internal`, as if the component had the route `/...`. Returns `None`
    /// if no trigger names the component.
    #[must_use]
    pub fn chain(&self, component: &str, path: &str) -> Option<Match<'_>> {
        let mut targets = self.routes.iter().map(|route| &route.target);
        let target = targets.find(|target| matches!(target, Target::Component(id) if id == component))?;
        Some(Match {
            target,
            base: "/",
            pattern: WILDCARD,
            path_info: path.to_owned(),
            parameters: Vec::new(),
        })
    }
}

/// The route that a request matched.
#[derive(Debug, Clone)]
pub struct Match<'a> {
    /// What handles the request.
    pub target: &'a Target,
    base: &'a str,
    pattern: &'a str,
    /// The part of the path that the wildcard matched.
    path_info: String,
    /// Header names and values.
    parameters: Vec<(String, String)>,
}

impl Match<'_> {
    /// The headers that Spin adds to the request. `authority` is the request's `Host`.
    #[must_use]
    pub fn headers(
        &self,
        scheme: &str,
        authority: &str,
        path_and_query: &str,
        client_addr: SocketAddr,
    ) -> Vec<(String, String)> {
        let fixed = [
            ("spin-path-info", self.path_info.clone()),
            ("spin-full-url", format!("{scheme}://{authority}{path_and_query}")),
            ("spin-matched-route", with_base(self.base, self.pattern)),
            ("spin-base-path", self.base.to_owned()),
            ("spin-raw-component-route", self.pattern.to_owned()),
            ("spin-component-route", self.pattern.strip_suffix(WILDCARD).unwrap_or(self.pattern).to_owned()),
            ("spin-client-addr", client_addr.to_string()),
        ];
        let fixed = fixed.into_iter().map(|(name, value)| (name.to_owned(), value));
        fixed.chain(self.parameters.iter().cloned()).collect()
    }
}

/// Joins the base and a route, without a trailing slash. The root is therefore empty.
fn with_base(base: &str, pattern: &str) -> String {
    let separator = if pattern.starts_with('/') { "" } else { "/" };
    let mut joined = format!("{}{separator}{pattern}", base.strip_suffix('/').unwrap_or(base));
    if joined.ends_with('/') {
        joined.pop();
    }
    joined
}

fn parameter_header(name: &str) -> String {
    format!("{PARAMETER_HEADER_PREFIX}{}", name.to_ascii_lowercase().replace('_', "-"))
}

/// Parses a route. Also rejects those that `routefinder` accepts but panics on when it matches a path.
fn parse(route: &str) -> Result<RouteSpec, String> {
    if route.len() > ROUTE_BYTES_MAX || route.contains(char::is_control) {
        return Err(format!("expected at most {ROUTE_BYTES_MAX} bytes and no control characters"));
    }
    let spec: RouteSpec = match route.strip_suffix(WILDCARD) {
        Some(prefix) => format!("{prefix}/*").parse::<RouteSpec>()?,
        None => route.parse::<RouteSpec>()?,
    };
    for (index, segment) in spec.segments().iter().enumerate() {
        let next = spec.segments().get(index + 1);
        match segment {
            Segment::Wildcard if next.is_some() => {
                return Err("a wildcard must be the last segment".to_owned());
            }
            Segment::Param(name)
                if !matches!(next, None | Some(Segment::Slash | Segment::Dot))
                    || HeaderName::from_bytes(parameter_header(name.as_str()).as_bytes()).is_err() =>
            {
                return Err(format!("invalid parameter {:?}", name.as_str()));
            }
            _ => {}
        }
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each route leads to the component that is named after its index. An empty route is private.
    fn router(base: &str, patterns: &[&str]) -> Result<Router, InvalidRoute> {
        let routes = patterns.iter().enumerate().map(|(index, pattern)| Route {
            pattern: (!pattern.is_empty()).then(|| (*pattern).to_owned()),
            target: Target::Component(index.to_string()),
        });
        Router::new(base, routes.collect())
    }

    fn header_lines(found: &Match<'_>, path: &str) -> Vec<String> {
        let headers = found.headers("https", "a.io:81", path, CHAINED_CLIENT_ADDR);
        headers.into_iter().map(|(name, value)| format!("{name}: {value}")).collect()
    }

    #[test]
    fn selects_the_most_specific_route() {
        let patterns = ["/...", "/a/...", "/a/b/...", "/a/b", "/a/:id", "/", "/twice", "/twice", "bare/"];
        let router = router("/", &patterns).unwrap();
        for (path, index, path_info) in [
            ("/", 5, ""),
            ("/x/y", 0, "/x/y"),
            ("/ab", 0, "/ab"),
            ("/a", 1, ""),
            ("/a/", 1, "/"),
            ("/a/x/y/", 1, "/x/y/"),
            ("/a/b", 3, ""),
            ("/a/b/c", 2, "/c"),
            ("/a/x", 4, ""),
            ("/twice", 7, ""),
            ("/bare", 8, ""),
        ] {
            let found = router.route(path).unwrap();
            assert_eq!(found.target, &Target::Component(format!("{index}")), "{path}");
            assert_eq!(found.path_info, path_info, "{path}");
        }
    }

    #[test]
    fn computes_request_headers() {
        let router = router("/base/", &["/users/:User_id/..."]).unwrap();
        assert!(router.route("/users/7").is_none());
        assert_eq!(
            header_lines(&router.route("/base/users/7/x").unwrap(), "/base/users/7/x?q=1"),
            [
                "spin-path-info: /x",
                "spin-full-url: https://a.io:81/base/users/7/x?q=1",
                "spin-matched-route: /base/users/:User_id/...",
                "spin-base-path: /base/",
                "spin-raw-component-route: /users/:User_id/...",
                "spin-component-route: /users/:User_id",
                "spin-client-addr: 0.0.0.0:0",
                "spin-path-match-user-id: 7",
            ]
        );
    }

    #[test]
    fn only_service_chaining_reaches_private_endpoints() {
        let router = router("/", &[""]).unwrap();
        assert!(router.route("/").is_none());
        assert!(router.chain("1", "/x").is_none());
        let lines = header_lines(&router.chain("0", "/x").unwrap(), "/x");
        for line in ["spin-path-info: /x", "spin-matched-route: /...", "spin-component-route: "] {
            assert!(lines.contains(&line.to_owned()), "{line} in {lines:?}");
        }
    }

    #[test]
    fn rejects_routes_that_cannot_be_matched() {
        let long = "/a".repeat(ROUTE_BYTES_MAX);
        for pattern in ["/*/a", "/*.png", "/*name", "/:", "/:a b", "/a\n", long.as_str()] {
            assert!(router("/", &[pattern]).is_err(), "{pattern}");
        }
    }
}
