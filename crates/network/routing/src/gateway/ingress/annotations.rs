//! The most common ingress-nginx annotations, with their documented semantics and defaults. Others are
//! reported. Access control and canaries have separate modules.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::reader::{LIST, Problem, Reader, list, word};
use super::{access, foreign};
use crate::gateway::table::{
    Access, CookieAffinity, Cors, Filter, HeaderChanges, PathChange, Redirect, Timeouts,
};

const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_S: u32 = 1_728_000;

/// The parsed annotations of an Ingress.
#[derive(Debug, Default)]
pub(super) struct Annotations {
    pub(super) uses_regex: bool,
    pub(super) app_root: Option<String>,
    pub(super) redirects_www: bool,
    pub(super) timeouts: Timeouts,
    pub(super) body_bytes_max: Option<u64>,
    pub(super) backend_is_http2: bool,
    pub(super) backend_has_tls: bool,
    pub(super) access: Option<Arc<Access>>,
    /// Whether all requests are rejected, because the access control is invalid or unsupported.
    pub(super) is_closed: bool,
    /// `ssl-redirect`: for the hosts of `spec.tls`. By default, those with a certificate are redirected.
    ssl_redirect: Option<bool>,
    /// `force-ssl-redirect`: for all hosts.
    force_ssl_redirect: bool,
    /// Filters that apply to every rule.
    filters: Vec<Filter>,
    rewrite_target: Option<String>,
    upstream_host: Option<String>,
    /// The affinity cookie, without its `Path` attribute.
    cookie: Option<CookieAffinity>,
    cookie_path: Option<String>,
}

impl Annotations {
    /// Parses the annotations of an Ingress that has at most `routes` routes.
    pub(super) fn parse(meta: &ObjectMeta, routes: usize) -> (Self, Vec<Problem>) {
        let mut reader = Reader::new(meta);
        let annotations = reader.annotations(meta, routes);
        (annotations, reader.finish())
    }

    /// The filters for a rule; `has_tls` is whether `spec.tls` covers its host.
    pub(super) fn filters(&self, has_tls: bool, redirects_by_default: bool) -> Vec<Filter> {
        let redirects = match self.ssl_redirect {
            Some(is_enabled) => is_enabled && (has_tls || redirects_by_default),
            None => redirects_by_default,
        };
        let redirect = (self.force_ssl_redirect || redirects).then_some(Filter::RequireTls);
        redirect.into_iter().chain(self.filters.iter().cloned()).collect()
    }

    pub(super) fn rewrite(&self) -> Option<Filter> {
        let host = self.upstream_host.clone();
        let path = self.rewrite_target.clone().map(PathChange::Template);
        (host.is_some() || path.is_some()).then_some(Filter::Rewrite { host, path })
    }

    /// The cookie of a rule for `path`.
    pub(super) fn affinity(&self, path: &str) -> Option<CookieAffinity> {
        let CookieAffinity { name, attributes } = self.cookie.clone()?;
        let path = self.cookie_path.clone().or_else(|| attribute(path)).unwrap_or_else(|| "/".to_owned());
        Some(CookieAffinity { name, attributes: format!("; Path={path}{attributes}") })
    }
}

impl Reader<'_> {
    fn annotations(&mut self, meta: &ObjectMeta, routes: usize) -> Annotations {
        let access = access::parse(self, meta, routes).map(Arc::new);
        // Only `false` gets here.
        self.flag("canary");
        let rewrite_target = self.take("rewrite-target", "a path", path);
        // A misspelled protocol must not fall back to plain text.
        let protocol = self.take_strict("backend-protocol", "HTTP, HTTPS, GRPC or GRPCS", backend_protocol);
        let (backend_is_http2, backend_has_tls) = protocol.unwrap_or_default();
        let cookie = self.cookie();
        Annotations {
            uses_regex: self.flag("use-regex").unwrap_or(false) || rewrite_target.is_some(),
            app_root: self.take("app-root", "a path", path),
            redirects_www: self.flag("from-to-www-redirect").unwrap_or(false),
            timeouts: self.timeouts(),
            body_bytes_max: self
                .take("proxy-body-size", "a size such as 8m", size)
                .filter(|bytes| *bytes > 0),
            backend_is_http2,
            backend_has_tls,
            access,
            is_closed: self.is_closed(),
            ssl_redirect: self.flag("ssl-redirect").max(foreign::redirects_tls_hosts(meta)),
            force_ssl_redirect: self.flag("force-ssl-redirect").unwrap_or(false)
                || foreign::requires_tls(meta),
            filters: [self.redirect(), self.cors(), self.forwarded_prefix()].into_iter().flatten().collect(),
            rewrite_target,
            upstream_host: self.take("upstream-vhost", "a host name", host),
            cookie_path: cookie.as_ref().and_then(|_| self.take("session-cookie-path", "a path", attribute)),
            cookie,
        }
    }

    fn redirect(&mut self) -> Option<Filter> {
        [("temporal-redirect", 302), ("permanent-redirect", 301)].into_iter().find_map(|(name, default)| {
            let is_plain = |url: &String| !url.contains('$') || with_request_uri(url, default).is_some();
            let url =
                self.take(name, "a URL, or scheme://host$request_uri", |text| word(text).filter(is_plain))?;
            let code = |text: &str| text.parse().ok().filter(|code| (300..=308).contains(code));
            let status =
                self.take(&format!("{name}-code"), "a status from 300 to 308", code).unwrap_or(default);
            Some(with_request_uri(&url, status).map_or(Filter::RedirectTo { url, status }, Filter::Redirect))
        })
    }

    fn cors(&mut self) -> Option<Filter> {
        self.flag("enable-cors").filter(|enabled| *enabled)?;
        // An invalid list must not fall back to the default, which allows every origin.
        let named = self.has("cors-allow-origin");
        let origins = self.take("cors-allow-origin", LIST, list);
        let origins = origins.or_else(|| list(if named { "" } else { "*" }))?;
        let mut words = |name, default| self.take(name, LIST, list).or_else(|| list(default));
        let mut cors = Cors {
            origins,
            methods: words("cors-allow-methods", CORS_METHODS)?,
            headers: words("cors-allow-headers", CORS_HEADERS)?,
            exposed_headers: words("cors-expose-headers", "")?,
            allows_credentials: self.flag("cors-allow-credentials").unwrap_or(true),
            max_age_s: self
                .take("cors-max-age", "seconds", |text| text.parse().ok())
                .unwrap_or(CORS_MAX_AGE_S),
        };
        // ingress-nginx responds with `*`, for which browsers never allow credentials. With credentials, our
        // gateway would echo the origin instead, letting any site act as the user.
        cors.allows_credentials &= !cors.origins.iter().any(|origin| origin == "*");
        Some(Filter::Cors(cors))
    }

    fn forwarded_prefix(&mut self) -> Option<Filter> {
        let set = vec![("x-forwarded-prefix".to_owned(), self.take("x-forwarded-prefix", "a path", path)?)];
        Some(Filter::RequestHeaders(HeaderChanges { set, ..HeaderChanges::default() }))
    }

    fn timeouts(&mut self) -> Timeouts {
        let mut time = |name| self.take(name, "seconds", seconds);
        let idle = time("proxy-read-timeout").max(time("proxy-send-timeout"));
        Timeouts { connect: time("proxy-connect-timeout"), idle, ..Timeouts::default() }
    }

    fn cookie(&mut self) -> Option<CookieAffinity> {
        self.take("affinity", "cookie", |text| (text == "cookie").then_some(()))?;
        // Sessions never move while their endpoint exists, which both modes allow.
        self.take("affinity-mode", "balanced or persistent", |mode| {
            matches!(mode, "balanced" | "persistent").then_some(())
        });
        let name = self
            .take("session-cookie-name", "a name", |text| attribute(text).filter(|name| !name.contains('=')));
        let mut attributes = String::new();
        let mut time = |name| self.take(name, "seconds", seconds);
        if let Some(age) = time("session-cookie-max-age").or(time("session-cookie-expires")) {
            attributes += &format!("; Max-Age={}", age.as_secs());
        }
        for (name, key) in [("session-cookie-domain", "Domain"), ("session-cookie-samesite", "SameSite")] {
            if let Some(value) = self.take(name, "one word", attribute) {
                attributes += &format!("; {key}={value}");
            }
        }
        if self.flag("session-cookie-secure").unwrap_or(false) {
            attributes += "; Secure";
        }
        let name = name.unwrap_or_else(|| "INGRESSCOOKIE".to_owned());
        Some(CookieAffinity { name, attributes: attributes + "; HttpOnly" })
    }
}

/// The one use of nginx's variables that is common: `https://example.com$request_uri`, also with `$scheme` or `$host`.
fn with_request_uri(url: &str, status: u16) -> Option<Redirect> {
    let (scheme, authority) = url.strip_suffix("$request_uri")?.split_once("://")?;
    let (name, port) = match authority.split_once(':') {
        Some((name, port)) => (name, Some(port.parse().ok()?)),
        None => (authority, None),
    };
    let scheme = match scheme {
        "http" | "https" => Some(scheme.to_owned()),
        "$scheme" => None,
        _ => return None,
    };
    let host = if name == "$host" { None } else { Some(host(name)?) };
    Some(Redirect { scheme, host, port, path: None, status })
}

/// Accepts a path. One that begins with `$` gets its leading slash from the capture.
fn path(text: &str) -> Option<String> {
    word(text).filter(|path| path.starts_with(['/', '$']))
}

fn host(text: &str) -> Option<String> {
    word(text).filter(|host| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:_".contains(&byte)))
}

/// Accepts a cookie attribute value.
fn attribute(text: &str) -> Option<String> {
    word(text).filter(|value| !value.contains(';'))
}

fn seconds(text: &str) -> Option<Duration> {
    let seconds: u32 = text.strip_suffix('s').unwrap_or(text).parse().ok()?;
    (seconds > 0).then(|| Duration::from_secs(seconds.into()))
}

/// Parses an nginx size into bytes: `512`, `8k`, `8m`, `1g`.
fn size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let unit = [('k', 10), ('m', 20), ('g', 30)].into_iter().find(|(letter, _)| text.ends_with(*letter));
    let digits = unit.map_or(&text[..], |_| &text[..text.len() - 1]);
    digits.parse::<u64>().ok()?.checked_mul(1 << unit.map_or(0, |(_, bits)| bits))
}

/// Whether it is HTTP/2, and whether it has TLS.
fn backend_protocol(text: &str) -> Option<(bool, bool)> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" | "" => Some((false, false)),
        "HTTPS" => Some((false, true)),
        "GRPC" => Some((true, false)),
        "GRPCS" => Some((true, true)),
        _ => None,
    }
}
