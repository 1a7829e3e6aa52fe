//! Restricts the URLs that a registry can send the client to, by redirect or as its token server.
//!
//! A tenant chooses the registry, so these URLs are untrusted. Certificate verification keeps HTTPS requests
//! away from host-local services. Plain HTTP has no such protection, whatever the host name is.

use http::Uri;

use super::hosts::{UrlSource, host_of, is_loopback};

/// Whether a response from `from` may refer the client to `to`.
pub(super) fn is_allowed(source: UrlSource, from: &Uri, to: &Uri) -> bool {
    let is_local = |uri: &Uri| uri.host().is_some_and(|host| host == "[::1]" || is_loopback(host));
    match (from.scheme_str(), to.scheme_str(), source) {
        (_, Some("https"), _) => true,
        (Some("http"), Some("http"), UrlSource::ImageName) => is_same_server(from, to),
        (Some("http"), Some("http"), UrlSource::Configuration) => !is_local(from) || is_local(to),
        _ => false,
    }
}

/// Names below `localhost` are different servers, because a gateway routes by them.
fn is_same_server(from: &Uri, to: &Uri) -> bool {
    let is_localhost = |uri: &Uri| matches!(uri.host(), Some("localhost" | "127.0.0.1"));
    host_of(from) == host_of(to)
        || (is_localhost(from) && is_localhost(to) && from.port_u16() == to.port_u16())
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Registry referrals
    #[test]
    fn registries_cannot_refer_to_host_local_services() {
        for (from, to, if_named, if_configured) in [
            ("https://a.test/v2", "https://auth.test/token", true, true),
            ("https://a.test/v2", "http://127.0.0.1:2379/", false, false),
            ("https://a.test/v2", "http://rebound.test/", false, false),
            ("http://localhost:5000/v2", "http://localhost:5000/token", true, true),
            ("http://localhost:5000/v2", "http://127.0.0.1:5000/token", true, true),
            ("http://localhost:5000/v2", "http://127.0.0.1:5001/token", false, true),
            ("http://localhost:5000/v2", "http://localhost/", false, true),
            ("http://localhost:5000/v2", "http://127.0.0.2:5000/", false, true),
            ("http://localhost:5000/v2", "http://192.0.2.1/", false, false),
            ("http://localhost:5000/v2", "http://localhost:5000@192.0.2.1/", false, false),
            ("http://mirror.test/v2", "http://blobs.test/", false, true),
        ] {
            let allows = |source| is_allowed(source, &from.parse().unwrap(), &to.parse().unwrap());
            assert_eq!(allows(UrlSource::ImageName), if_named, "{from} {to}");
            assert_eq!(allows(UrlSource::Configuration), if_configured, "{from} {to}");
        }
    }
}
