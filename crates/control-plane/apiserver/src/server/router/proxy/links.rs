//! Rewrites a backend's links to itself so that they go through the proxy.

/// The request details needed to recognize links to the backend.
#[derive(Debug, Clone, Default)]
pub(super) struct Links {
    /// The proxy's path prefix, which the backend does not see.
    pub(super) prefix: String,
    /// Host and port by which the client reached the API server.
    pub(super) client_host: String,
    /// Host and port of the server behind the proxy, where they are known.
    pub(super) server_host: Option<String>,
}

impl Links {
    /// Rewrites a link. `None` if it needs no change: it points to another host, is page-relative, or already
    /// goes through the proxy.
    pub(super) fn through_proxy(&self, link: &str) -> Option<String> {
        let scheme = link.split_once(':').map(|(scheme, _)| scheme).filter(|scheme| is_scheme(scheme));
        let rest = scheme.map_or(link, |scheme| &link[scheme.len() + 1..]);
        let (host, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len())),
            None => ("", rest),
        };
        let is_client_host = !host.is_empty() && host == self.client_host;
        let is_server_host = !host.is_empty() && Some(host) == self.server_host.as_deref();
        if !host.is_empty() && !is_client_host && !is_server_host || !path.starts_with('/') {
            return None;
        }
        // The client cannot reach the server's own address.
        let origin = if is_server_host && !is_client_host { "" } else { &link[..link.len() - path.len()] };
        let prefix = if path.starts_with(&self.prefix) { "" } else { &self.prefix };
        let through = format!("{origin}{prefix}{path}");
        (through != link).then_some(through)
    }
}

/// Whether this is a scheme (RFC 3986, section 3.1).
fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(|one| one.is_ascii_alphanumeric() || matches!(one, '+' | '-' | '.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_to_the_server_go_through_the_proxy() {
        let links = Links {
            prefix: "/api/v1/namespaces/a/services/web/proxy".into(),
            client_host: "localhost:8001".into(),
            server_host: Some("10.128.0.2:80".into()),
        };
        let table = [
            ("/", Some("{}/")),
            ("/style.css?v=1#a", Some("{}/style.css?v=1#a")),
            ("http://localhost:8001/login", Some("http://localhost:8001{}/login")),
            ("//localhost:8001/login", Some("//localhost:8001{}/login")),
            ("http://10.128.0.2:80/login/", Some("{}/login/")),
            ("/api/v1/namespaces/a/services/web/proxy/x", None),
            ("http://10.128.0.2:80/api/v1/namespaces/a/services/web/proxy/x", Some("{}/x")),
            ("http://example.com/login", None),
            ("//example.com/login", None),
            ("page.html", None),
            ("?page=/2", None),
            ("#top", None),
            ("mailto:ann@example.com", None),
            ("javascript:go('/')", None),
            ("data:image/png;base64,/9j/", None),
            ("", None),
        ];
        for (link, expected) in table {
            let expected = expected.map(|expected| expected.replace("{}", &links.prefix));
            assert_eq!(links.through_proxy(link), expected, "{link}");
        }
    }
}
