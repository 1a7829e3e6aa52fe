//! Cross-origin resource sharing, as specified by the Fetch standard and GEP-1767.

use bytes::Bytes;
use coracle_routing::gateway::table;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};

/// See [`table::Cors`]; lists are joined, and `None` where they are empty.
#[derive(Debug)]
pub(crate) struct Cors {
    origins: Vec<String>,
    methods: Option<HeaderValue>,
    headers: Option<HeaderValue>,
    exposed_headers: Option<HeaderValue>,
    allows_credentials: bool,
    max_age_s: u32,
}

impl Cors {
    pub(super) fn new(cors: &table::Cors) -> Self {
        let joined = |list: &[String]| list.join(", ").parse().ok().filter(|_| !list.is_empty());
        Self {
            origins: cors
                .origins
                .iter()
                .map(|origin| without_default_port(&origin.to_ascii_lowercase()).to_owned())
                .collect(),
            methods: joined(&cors.methods),
            headers: joined(&cors.headers),
            exposed_headers: joined(&cors.exposed_headers),
            allows_credentials: cors.allows_credentials,
            max_age_s: cors.max_age_s,
        }
    }

    /// The response to a preflight request, which [`Self::set_response_headers`] completes. For a disallowed origin it
    /// grants nothing.
    pub(super) fn preflight(&self, request: &Parts) -> Option<Response<Bytes>> {
        let origin = request.headers.get(ORIGIN).filter(|_| request.method == Method::OPTIONS)?;
        request.headers.get(ACCESS_CONTROL_REQUEST_METHOD)?;
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::NO_CONTENT;
        if !self.allows(origin) {
            return Some(response);
        }
        for (name, allowed, requested) in [
            (ACCESS_CONTROL_ALLOW_METHODS, &self.methods, ACCESS_CONTROL_REQUEST_METHOD),
            (ACCESS_CONTROL_ALLOW_HEADERS, &self.headers, ACCESS_CONTROL_REQUEST_HEADERS),
        ] {
            // Echo the requested value, since `*` is not a wildcard for requests with credentials.
            let value = allowed.as_ref().and_then(|allowed| {
                if allowed == "*" { request.headers.get(requested) } else { Some(allowed) }
            });
            response.headers_mut().extend(value.map(|value| (name, value.clone())));
        }
        response.headers_mut().insert(ACCESS_CONTROL_MAX_AGE, self.max_age_s.into());
        Some(response)
    }

    /// Sets the CORS response headers if `origin` is allowed.
    pub(super) fn set_response_headers(&self, headers: &mut HeaderMap, origin: Option<&HeaderValue>) {
        headers.append(VARY, HeaderValue::from_static("Origin"));
        headers.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
        headers.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
        let Some(origin) = origin.filter(|origin| self.allows(origin)) else { return };
        if self.allows_credentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        // Never `*`, which the Gateway API forbids where the request has credentials.
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        if let Some(exposed) = &self.exposed_headers {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.clone());
        }
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let Ok(origin) = origin.to_str().map(without_default_port) else { return false };
        let is_labels = |text: &str| !text.is_empty() && !text.contains([':', '/', '@']);
        self.origins.iter().any(|pattern| match pattern.split_once('*') {
            Some(("", "")) => true,
            Some((start, end)) => {
                origin.strip_prefix(start).and_then(|rest| rest.strip_suffix(end)).is_some_and(is_labels)
            }
            None => pattern == origin,
        })
    }
}

fn without_default_port(origin: &str) -> &str {
    origin.strip_suffix(if origin.starts_with("https:") { ":443" } else { ":80" }).unwrap_or(origin)
}
