//! This machine's name and architecture, and the host names that refer to loopback.

use std::net::{IpAddr, Ipv4Addr};

/// Returns the lower-cased host name for use as a node name, or `localhost` if it is empty or invalid.
#[must_use]
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    let usable =
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.');
    if usable { name } else { "localhost".to_owned() }
}

/// Returns this binary's CPU architecture under its Go name, which Kubernetes uses.
#[must_use]
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

/// Returns the loopback address that the host of a URL refers to: `localhost`, or a loopback IP address with
/// or without IPv6 brackets. Names are not resolved, so DNS cannot affect the result.
#[must_use]
pub fn loopback_ip(host: &str) -> Option<IpAddr> {
    if host == "localhost" {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    bare.parse().ok().filter(IpAddr::is_loopback)
}

/// Whether the host of a URL is `localhost` or any loopback address.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    loopback_ip(host).is_some()
}

/// Whether the host of a URL is `localhost`, `127.0.0.1` or `[::1]`. Use this for browser origins: the rest of
/// 127.0.0.0/8 is assigned to nodes and load balancers, which serve pages from pods.
#[must_use]
pub fn is_localhost(host: &str) -> bool {
    loopback_ip(host).is_some_and(|ip| ip.is_ipv6() || ip == Ipv4Addr::LOCALHOST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_local_hosts() {
        for (host, loopback, localhost) in [
            ("localhost", true, true),
            ("127.0.0.1", true, true),
            ("[::1]", true, true),
            ("::1", true, true),
            ("127.0.0.2", true, false),
            ("app.localhost", false, false),
            ("127.0.0.1.example.com", false, false),
            ("0.0.0.0", false, false),
            ("", false, false),
        ] {
            assert_eq!((is_loopback(host), is_localhost(host)), (loopback, localhost), "{host}");
        }
    }
}
