//! The ingress-nginx annotations for external authentication: `auth-url` and those that depend on it.

use std::net::{IpAddr, Ipv6Addr};

use coracle_host_ownership::nginx::boolean;
use coracle_objects::cluster_defaults::CLUSTER_DOMAIN;

use super::reader::{BOOLEAN, LIST, Reader, list, token, word};
use crate::gateway::table::{AuthServer, BackendTls, ExternalAuth, ServicePort, Trust};
use crate::gateway::template::Template;

const METHODS: [&str; 8] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE"];
/// Headers that route or frame a request, which an authentication server must not replace.
const RESERVED_HEADERS: [&str; 6] =
    ["host", "content-length", "transfer-encoding", "connection", "upgrade", "te"];
const URL: &str = "a URL with only supported variables";

/// Returns `None` if there is no valid `auth-url`.
pub(super) fn parse(reader: &mut Reader<'_>) -> Option<ExternalAuth> {
    if !reader.has("auth-url") {
        return None;
    }
    let expected = "an HTTP or HTTPS URL with a non-loopback host and only supported variables";
    let url = reader.take_strict("auth-url", expected, auth_url);
    let method = reader.take_strict("auth-method", "an HTTP method", |method| {
        word(method).filter(|_| METHODS.contains(&method))
    });
    let parameter = reader.take_strict("auth-signin-redirect-param", "a query parameter name", token);
    let sign_in =
        reader.take_strict("auth-signin", URL, |url| sign_in(url, parameter.as_deref().unwrap_or("rd")));
    let request_redirect = reader.take_strict("auth-request-redirect", URL, Template::parse);
    let expected = format!("{LIST}, without {}", RESERVED_HEADERS.join(", "));
    let response_headers = reader.take_strict("auth-response-headers", &expected, header_names);
    let always_sets_cookies = reader.take_strict("auth-always-set-cookie", BOOLEAN, boolean);
    url.map(|(server, path)| ExternalAuth {
        server,
        path,
        method: method.unwrap_or_else(|| "GET".to_owned()),
        request_redirect,
        response_headers: response_headers.unwrap_or_default(),
        sign_in,
        always_sets_cookies: always_sets_cookies.unwrap_or(false),
    })
}

/// Splits a URL into its server, and its path and query.
fn auth_url(url: &str) -> Option<(AuthServer, Template)> {
    let (scheme, rest) = url.split_once("://").filter(|_| !url.contains('#'))?;
    let end = [rest.find(['/', '?']), rest.find("$request_uri")].into_iter().flatten().min();
    let (authority, path) = rest.split_at(end.unwrap_or(rest.len()));
    let server = match (scheme, authority) {
        ("http" | "https" | "$scheme", "$host" | "${host}" | "$http_host" | "$best_http_host") => {
            AuthServer::SameHost
        }
        ("http" | "https", _) => fixed_server(authority, scheme == "https")?,
        _ => return None,
    };
    let slash = if path.starts_with(['/', '$']) { "" } else { "/" };
    Some((server, Template::parse(&format!("{slash}{path}"))?))
}

fn fixed_server(authority: &str, has_tls: bool) -> Option<AuthServer> {
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (authority, if has_tls { 443 } else { 80 }),
    };
    let address = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().ok()?.to_string(),
        None => token(host.trim_end_matches('.'))?.to_ascii_lowercase(),
    };
    if is_loopback(&address) {
        return None;
    }
    let service = service_of(&address);
    // As for backends, the certificates of Services are not verified.
    let trust = if service.is_some() { Trust::Unverified } else { Trust::System };
    let (name, namespace) = service.unwrap_or((&address, ""));
    let tls = BackendTls {
        server_name: address.clone(),
        trust,
        subject_alt_names: Vec::new(),
        client_certificate: None,
    };
    let name = name.to_owned();
    let namespace = namespace.to_owned();
    let tls = has_tls.then_some(tls);
    Some(AuthServer::Fixed {
        host: host.to_owned(),
        port: Box::new(ServicePort { namespace, name, port, is_http2: false, tls }),
    })
}

/// The name and namespace of the Service that a host name stands for.
fn service_of(host: &str) -> Option<(&str, &str)> {
    let relative = host.strip_suffix(CLUSTER_DOMAIN).and_then(|rest| rest.strip_suffix('.')).unwrap_or(host);
    let service = relative.strip_suffix(".svc")?.split_once('.');
    service.filter(|(_, namespace)| !namespace.is_empty() && !namespace.contains('.'))
}

/// Recognizes the usual spellings, to report them. The node's network rejects all of them when it connects.
fn is_loopback(host: &str) -> bool {
    let address = host.parse::<IpAddr>().map(|address| address.to_canonical());
    host.rsplit('.').next() == Some("localhost")
        || address.is_ok_and(|address| address.is_loopback() || address.is_unspecified())
}

/// Appends the original URL as `parameter`, unless the URL already has that parameter.
fn sign_in(url: &str, parameter: &str) -> Option<Template> {
    let url = word(url)?;
    let query = url.split_once('?').map(|(_, query)| query);
    let is_parameter =
        |pair: &str| pair.split_once('=').is_some_and(|(key, value)| key == parameter && !value.is_empty());
    if query.is_some_and(|query| query.split('&').any(is_parameter)) {
        return Template::parse(&url);
    }
    let separator = if query.is_some() { '&' } else { '?' };
    Template::parse(&format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"))
}

fn header_names(text: &str) -> Option<Vec<String>> {
    let name = |name: &String| token(name).filter(|name| !RESERVED_HEADERS.contains(&name.as_str()));
    let mut names = list(&text.to_ascii_lowercase())?.iter().map(name).collect::<Option<Vec<_>>>()?;
    names.sort();
    names.dedup();
    Some(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::template::Variables;

    const REQUEST: Variables<'_> =
        Variables { scheme: "https", host: "a", authority: "a:1", method: "PUT", uri: "/p", client: "" };

    #[test]
    fn parses_auth_urls() {
        let describe = |(server, path): (AuthServer, Template)| match server {
            AuthServer::SameHost => format!("same {}", path.expand(&REQUEST)),
            AuthServer::Fixed { port, .. } => {
                let trust = port.tls.map(|tls| tls.trust);
                format!("{}/{}:{} {trust:?} {}", port.namespace, port.name, port.port, path.expand(&REQUEST))
            }
        };
        for (url, expected) in [
            ("https://$host/oauth2/auth", Some("same /oauth2/auth")),
            ("http://sso.auth.svc.cluster.local/api?m=$request_method", Some("auth/sso:80 None /api?m=PUT")),
            ("https://sso.auth.svc:8443", Some("auth/sso:8443 Some(Unverified) /")),
            ("https://SSO.test.?a", Some("/sso.test:443 Some(System) /?a")),
            ("http://[2001:db8::1]$request_uri", Some("/2001:db8::1:80 None /p")),
            ("http://$host.sso.test/", None),
            ("http://user@sso.test/", None),
            ("http://sso.test/$cookie_a", None),
            ("ftp://sso.test/", None),
            ("http://127.0.0.1:6443/", None),
            ("http://[::ffff:127.0.0.1]/", None),
            ("http://a.localhost/", None),
        ] {
            assert_eq!(auth_url(url).map(describe).as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn sign_in_url_leads_back_to_the_request() {
        for (url, expected) in [
            ("https://sso/", "https://sso/?rd=https://a:1%2Fp"),
            ("https://sso?rm=$request_method", "https://sso?rm=PUT&rd=https://a:1%2Fp"),
            ("https://$host/start?rd=$escaped_request_uri", "https://a/start?rd=%2Fp"),
        ] {
            assert_eq!(sign_in(url, "rd").unwrap().expand(&REQUEST), expected);
        }
    }
}
