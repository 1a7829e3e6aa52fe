//! The URL of an HTTP probe, and redirect resolution.

use http::Uri;
use k8s_openapi::api::core::v1::HTTPGetAction;

/// The parts of a probe's URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HttpTarget {
    pub(super) is_https: bool,
    pub(super) host: String,
    pub(super) port: u16,
    /// Path and query.
    pub(super) path: String,
}

impl HttpTarget {
    /// The probe's initial URL.
    pub(super) fn of(action: &HTTPGetAction, host: &str, port: u16) -> Self {
        let path = action.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
        let slash = if path.starts_with('/') { "" } else { "/" };
        let is_https = action.scheme.as_deref() == Some("HTTPS");
        Self { is_https, host: host.to_owned(), port, path: format!("{slash}{path}") }
    }

    pub(super) fn url(&self) -> String {
        let Self { host, port, path, .. } = self;
        format!("{}://{host}:{port}{path}", self.scheme())
    }

    /// Resolves a `Location` against this URL (RFC 3986, 5.2); `None` if the result is not an HTTP(S) URL.
    pub(super) fn resolve(&self, location: &str) -> Option<Self> {
        let location = location.split('#').next().unwrap_or_default();
        if location.starts_with("//") {
            return Self::absolute(&format!("{}:{location}", self.scheme()));
        }
        let is_scheme = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric());
        if location.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme)) {
            return Self::absolute(location);
        }
        let here = self.path.split('?').next().unwrap_or_default();
        let path = match location.chars().next() {
            None => self.path.clone(),
            Some('/') => location.to_owned(),
            Some('?') => format!("{here}{location}"),
            Some(_) => format!("{}/{location}", here.rsplit_once('/').map_or("", |(directory, _)| directory)),
        };
        Some(Self { path, ..self.clone() })
    }

    fn absolute(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let is_https = match uri.scheme_str()? {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Some(Self { is_https, host: uri.host()?.to_owned(), port, path: format!("{}{query}", uri.path()) })
    }

    fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_location_against_current_target() {
        let action = HTTPGetAction { path: Some("a/b?c=d".to_owned()), ..HTTPGetAction::default() };
        let here = HttpTarget::of(&action, "10.0.0.1", 8080);
        for (location, url) in [
            ("/healthz?full=http://x/", Some("http://10.0.0.1:8080/healthz?full=http://x/")),
            ("c", Some("http://10.0.0.1:8080/a/c")),
            ("?e", Some("http://10.0.0.1:8080/a/b?e")),
            ("", Some("http://10.0.0.1:8080/a/b?c=d")),
            ("https://10.0.0.1/x#y", Some("https://10.0.0.1:443/x")),
            ("//0.0.0.0/", Some("http://0.0.0.0:80/")),
            ("ftp://10.0.0.1/", None),
        ] {
            assert_eq!(here.resolve(location).map(|place| place.url()).as_deref(), url, "{location}");
        }
    }
}
