//! `allowed_outbound_hosts`: the addresses that a component may connect to. Everything else is denied.
//!
//! An entry is `scheme://host[:port]`:
//!
//! | part | forms |
//! |---|---|
//! | scheme | `https`, `*` |
//! | host | `example.com`, `*.example.com`, `10.0.0.1`, `[::1]`, `10.0.0.0/8`, `self`, `self.alt`, `*` |
//! | port | `443`, `8000..9000` (the end is excluded), `*`, or none for the scheme's default port |
//!
//! Hosts are compared as written, without DNS: a network matches only addresses, and a name only names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

use ipnet::IpNet;

/// The host name under which a component reaches its own application's routes.
pub const SELF_HOST: &str = "self.alt";
/// The suffix of the host names under which components call each other.
const CHAINING_SUFFIX: &str = ".spin.internal";

/// An entry is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid allowed_outbound_hosts entry {entry:?}: {problem}")]
pub struct InvalidHost {
    /// The entry.
    pub entry: String,
    /// What was expected.
    pub problem: &'static str,
}

/// A component's allowed addresses. The default allows none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowedHosts {
    pub(crate) rules: Vec<Rule>,
}

impl AllowedHosts {
    /// Parses entries whose templates are already expanded.
    ///
    /// # Errors
    /// For the first invalid entry.
    pub fn parse<S: AsRef<str>>(entries: impl IntoIterator<Item = S>) -> Result<Self, InvalidHost> {
        let mut rules = Vec::new();
        for entry in entries {
            let entry: &str = entry.as_ref();
            rules.push(
                Rule::parse(entry).map_err(|problem| InvalidHost { entry: entry.to_owned(), problem })?,
            );
        }
        Ok(Self { rules })
    }

    /// Whether a connection is allowed. `host` is a name or an IP address, with or without brackets. Without
    /// `port`, the scheme's default applies. Sockets use the schemes `tcp` and `udp`.
    #[must_use]
    pub fn allows(&self, scheme: &str, host: &str, port: Option<u16>) -> bool {
        let Some(host) = host.parse().ok().map(Host::Address).or_else(|| Host::parse(host)) else {
            return false;
        };
        let port = port.or_else(|| default_port(scheme));
        self.rules
            .iter()
            .any(|rule| rule.allows_scheme(scheme) && rule.hosts.contains(&host) && rule.allows_port(port))
    }

    /// Whether the component may send requests to its own application: those without an authority, and those
    /// to [`SELF_HOST`].
    #[must_use]
    pub fn allows_self(&self) -> bool {
        self.rules.iter().any(|rule| {
            matches!(rule.hosts, Hosts::Any | Hosts::OwnApp)
                && (rule.allows_scheme("http") || rule.allows_scheme("https"))
        })
    }

    /// The components that entries name for service chaining; `*` stands for all.
    pub(crate) fn chained_components(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().filter_map(|rule| match &rule.hosts {
            Hosts::One(Host::Name(name)) => chained_component(name),
            Hosts::Subdomains(suffix) if suffix == CHAINING_SUFFIX => Some("*"),
            _ => None,
        })
    }
}

/// Returns the component that a host (without port) of the form `<component>.spin.internal` names.
#[must_use]
pub fn chained_component(host: &str) -> Option<&str> {
    let (component, suffix) = host.split_at(host.find('.')?);
    suffix.eq_ignore_ascii_case(CHAINING_SUFFIX).then_some(component)
}

/// Translates an entry of the deprecated `allowed_http_hosts`, which allows both HTTP and HTTPS.
pub(crate) fn from_http_host(entry: &str) -> Vec<String> {
    let (authority, implied_port) = match entry.strip_prefix("https://") {
        Some(rest) => (rest, ":443"),
        None => (entry.strip_prefix("http://").unwrap_or(entry), ":80"),
    };
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let authority = match authority.strip_suffix(implied_port).unwrap_or(authority) {
        "insecure:allow-all" => "*:*",
        other => other,
    };
    vec![format!("http://{authority}"), format!("https://{authority}")]
}

/// One entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    /// `None` allows any.
    scheme: Option<String>,
    hosts: Hosts,
    /// `None` allows any.
    ports: Option<Range<u32>>,
}

impl Rule {
    /// The error does not quote `entry`, which may contain a secret variable.
    pub(crate) fn parse(entry: &str) -> Result<Self, &'static str> {
        let (scheme, authority) =
            entry.trim().split_once("://").ok_or("expected scheme://host[:port], such as *://*:*")?;
        if scheme != "*" && (scheme.is_empty() || !scheme.bytes().all(|b| b.is_ascii_alphabetic())) {
            return Err("expected a scheme that consists of letters, or *");
        }
        let authority = authority.strip_suffix('/').unwrap_or(authority);
        // IPv6 addresses contain colons, so first try the authority as a host without port.
        let (hosts, port) = Hosts::parse(authority)
            .map(|hosts| (hosts, ""))
            .or_else(|| authority.rsplit_once(':').and_then(|(host, port)| Some((Hosts::parse(host)?, port))))
            .ok_or("expected an ASCII host name, *.domain, IP address, CIDR block or *, without a path")?;
        let ports = parse_ports(port, scheme)?;
        Ok(Self { scheme: (scheme != "*").then(|| scheme.to_owned()), hosts, ports })
    }

    fn allows_scheme(&self, scheme: &str) -> bool {
        self.scheme.as_ref().is_none_or(|own| own.eq_ignore_ascii_case(scheme))
    }

    fn allows_port(&self, port: Option<u16>) -> bool {
        self.ports.as_ref().is_none_or(|ports| port.is_some_and(|port| ports.contains(&u32::from(port))))
    }
}

fn parse_ports(text: &str, scheme: &str) -> Result<Option<Range<u32>>, &'static str> {
    let number = |text: &str| {
        text.parse::<u16>().map(u32::from).map_err(|_| "expected a port number, a range such as 80..90, or *")
    };
    if let Some((start, end)) = text.split_once("..") {
        return Ok(Some(number(start)?..number(end)?));
    }
    let port = match text {
        "*" => return Ok(None),
        "" => u32::from(default_port(scheme).ok_or("expected a port, because the scheme has no default")?),
        _ => number(text)?,
    };
    Ok(Some(port..port + 1))
}

fn default_port(scheme: &str) -> Option<u16> {
    const PORTS: [(&str, u16); 7] = [
        ("http", 80),
        ("https", 443),
        ("mqtt", 1883),
        ("mqtts", 8883),
        ("mysql", 3306),
        ("postgres", 5432),
        ("redis", 6379),
    ];
    PORTS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(scheme)).map(|(_, port)| port)
}

/// The host part of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Hosts {
    Any,
    OwnApp,
    One(Host),
    /// A domain with a leading dot.
    Subdomains(String),
    Network(IpNet),
}

impl Hosts {
    fn parse(text: &str) -> Option<Self> {
        if let Ok(network) = text.parse::<IpNet>() {
            return Some(Self::Network(network));
        }
        match (text, text.strip_prefix("*.")) {
            ("*", _) => Some(Self::Any),
            ("self" | SELF_HOST, _) => Some(Self::OwnApp),
            (_, None) => Host::parse(text).map(Self::One),
            (_, Some(domain)) => match Host::parse(domain)? {
                Host::Name(name) => Some(Self::Subdomains(format!(".{name}"))),
                Host::Address(_) => None,
            },
        }
    }

    fn contains(&self, host: &Host) -> bool {
        match (self, host) {
            (Self::Any, _) => true,
            (Self::One(own), _) => own == host,
            (Self::Subdomains(suffix), Host::Name(name)) => name.ends_with(suffix.as_str()),
            (Self::Network(network), Host::Address(address)) => network.contains(address),
            _ => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Host {
    /// In lowercase.
    Name(String),
    Address(IpAddr),
}

impl Host {
    /// Parses the host of a URL.
    fn parse(text: &str) -> Option<Self> {
        if let Some(inner) = text.strip_prefix('[') {
            return Some(Self::Address(IpAddr::V6(inner.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?)));
        }
        if let Ok(address) = text.parse::<Ipv4Addr>() {
            return Some(Self::Address(IpAddr::V4(address)));
        }
        let is_name =
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
        is_name.then(|| Self::Name(text.to_ascii_lowercase()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_matching_addresses() {
        for (entry, scheme, host, port, expected) in [
            ("https://a.io", "https", "a.io", None, true),
            ("https://A.io/", "https", "a.IO", Some(443), true),
            ("https://a.io", "http", "a.io", Some(443), false),
            ("https://a.io", "https", "a.io", Some(444), false),
            ("https://a.io", "https", "b.a.io", None, false),
            ("https://*.a.io", "https", "c.b.a.io", None, true),
            ("https://*.a.io", "https", "a.io", None, false),
            ("https://*.a.io", "https", "ba.io", None, false),
            ("https://*.a.io", "https", "evil.io/.a.io", None, false),
            ("mqtts://broker", "mqtts", "broker", Some(8883), true),
            ("redis://db", "redis", "db", Some(6379), true),
            ("*://db:5432/", "postgres", "db", None, true),
            ("*://db:5432", "other", "db", None, false),
            ("http://a.io:80..90", "http", "a.io", Some(89), true),
            ("http://a.io:80..90", "http", "a.io", Some(90), false),
            ("http://a.io:65535", "http", "a.io", Some(65535), true),
            ("*://*:*", "tcp", "10.0.0.1", Some(1), true),
            ("*://10.0.0.1/8:*", "tcp", "10.2.3.4", Some(1), true),
            ("*://10.0.0.0/8:*", "tcp", "11.0.0.1", Some(1), false),
            ("http://10.0.0.0/8", "http", "10.a.io", None, false),
            ("*://fd00::/8:53", "udp", "fd00::1", Some(53), true),
            ("http://[::1]", "http", "[0::1]", None, true),
            ("http://[::1]:81", "http", "::1", Some(81), true),
            ("http://self", "http", "self", None, false),
            ("http://*.spin.internal", "http", "api.spin.internal", None, true),
        ] {
            let allowed = AllowedHosts::parse([entry]).unwrap().allows(scheme, host, port);
            assert_eq!(allowed, expected, "{entry}: {scheme} {host} {port:?}");
        }
        assert!(!AllowedHosts::default().allows("https", "a.io", None));
    }

    #[test]
    fn allows_requests_to_the_own_application() {
        for (entry, expected) in [
            ("http://self", true),
            ("https://self.alt", true),
            ("https://*:*", true),
            ("redis://*", false),
            ("http://a.io", false),
        ] {
            assert_eq!(AllowedHosts::parse([entry]).unwrap().allows_self(), expected, "{entry}");
        }
    }

    #[test]
    fn rejects_invalid_entries() {
        for entry in [
            "",
            "*",
            "a.io",
            "insecure:allow-all",
            "://a.io:1",
            "http://",
            "*://a.io",
            "http://a.io/path",
            "http://a.io:80/path",
            "http://a.*.io",
            "http://*.10.0.0.1",
            "http://a.io:65536",
            "http://a.io:1..",
            "http://user@a.io",
            "{http,https}://a.io:1",
        ] {
            assert!(AllowedHosts::parse([entry]).is_err(), "{entry}");
        }
    }

    #[test]
    fn translates_allowed_http_hosts() {
        for (entry, authority) in [
            ("a.io", "a.io"),
            ("https://a.io:443/", "a.io"),
            ("a.io:81", "a.io:81"),
            ("insecure:allow-all", "*:*"),
        ] {
            assert_eq!(
                from_http_host(entry),
                [format!("http://{authority}"), format!("https://{authority}")]
            );
        }
    }

    #[test]
    fn recognizes_service_chaining_hosts() {
        assert_eq!(chained_component("api.spin.internal"), Some("api"));
        for host in ["spin.internal", "a.b.spin.internal", "api.spin.internal.io", "api"] {
            assert_eq!(chained_component(host), None, "{host}");
        }
    }
}
