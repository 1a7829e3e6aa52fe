//! Restricts the URLs that a registry can send the client to, by redirect or as its token server.
//!
//! A tenant chooses the registry, so these URLs are untrusted. Certificate verification keeps HTTPS requests
//! away from host-local services. Plain HTTP has no such protection, whatever the host name is.

use http::Uri;

use super::hosts::is_loopback;

/// Whether a response from `from` may refer the client to `to`.
pub(super) fn is_allowed(from: &Uri, to: &Uri) -> bool {
    let is_local = |uri: &Uri| uri.host().is_some_and(|host| host == "[::1]" || is_loopback(host));
    match (from.scheme_str(), to.scheme_str()) {
        (_, Some("https")) => true,
        // Only an administrator can configure plain HTTP for a registry that is not on loopback.
        (Some("http"), Some("http")) => !is_local(from) || is_local(to),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registries_cannot_refer_to_host_local_services() {
        for (from, to, expected) in [
            ("https://a.test/v2", "https://auth.test/token", true),
            ("https://a.test/v2", "http://127.0.0.1:2379/", false),
            ("https://a.test/v2", "http://rebound.test/", false),
            ("http://localhost:5000/v2", "http://127.0.0.1:5001/token", true),
            ("http://localhost:5000/v2", "http://169.254.169.254/", false),
            ("http://localhost:5000/v2", "http://localhost:1@169.254.169.254/", false),
            ("http://mirror.test/v2", "http://blobs.test/", true),
        ] {
            assert_eq!(is_allowed(&from.parse().unwrap(), &to.parse().unwrap()), expected, "{from} {to}");
        }
    }
}
