//! The hosts that a container's network is restricted to, and the pod annotation that lists them. Apps are validated
//! with this crate, and the pod network enforces its decisions. It does no I/O.
//!
//! | host | matches |
//! |---|---|
//! | `billing` | that Service in the pod's namespace |
//! | `billing.shop.svc` | a Service in any namespace, whatever the cluster's domain |
//! | `api.example.com` | exactly that name, without search domains |
//! | `*.example.com`, `*.shop.svc` | the names below it, at any depth |
//! | `192.0.2.1`, `192.0.2.0/24`, `[2001:db8::1]` | addresses, but no names |
//!
//! Each can end with `:PORT`, and otherwise allows all ports.

#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;

use ipnet::IpNet;

/// The pod annotation whose value is a [`NetworkAccess`].
pub const ANNOTATION: &str = "runtime.coracle.dev/network";
/// Maximum hosts in a list, which each lookup and connection tries in turn. A longer list is invalid.
pub const HOSTS_MAX: usize = 100;
/// Describes a valid [`AllowedHost`], for error messages.
pub const HOST_SYNTAX: &str = "a DNS name, *.DOMAIN, an IP address or a CIDR, with an optional :PORT";

/// Distinguishes a list from the annotation's other values, which are valid host names too.
const LIST_PREFIX: &str = "hosts=";
const SERVICE_SUFFIX: &str = ".svc";
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// What the containers of a pod may reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkAccess {
    /// `pod`: whatever the pod's network reaches.
    Pod,
    /// `none`: nothing.
    None,
    /// `hosts=HOST,HOST`: only these hosts.
    Hosts(AllowedHosts),
}

/// A list of hosts. Clones share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedHosts(Arc<[AllowedHost]>);

/// One entry of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedHost {
    pattern: Pattern,
    /// `None` allows all.
    port: Option<u16>,
}

/// A host or an annotation is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The annotation has this unknown value.
    #[error("invalid value {0:?}: expected pod, none or {LIST_PREFIX}HOST,HOST")]
    Value(String),
    /// This entry is not a host.
    #[error("invalid host {0:?}: expected {HOST_SYNTAX}")]
    Host(String),
    /// The list is too long.
    #[error("invalid list: expected at most {HOSTS_MAX} hosts")]
    TooManyHosts,
}

/// Names are in lowercase.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Pattern {
    Name(String),
    /// A domain with a leading dot.
    Subdomains(String),
    Network(IpNet),
}

/// The value of [`ANNOTATION`] that allows only these hosts, or nothing if there are none.
#[must_use]
pub fn annotation_value(hosts: &[String]) -> String {
    if hosts.is_empty() { "none".to_owned() } else { format!("{LIST_PREFIX}{}", hosts.join(",")) }
}

impl FromStr for NetworkAccess {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        match (text, text.strip_prefix(LIST_PREFIX)) {
            ("pod", _) => Ok(Self::Pod),
            ("none", _) => Ok(Self::None),
            (_, Some(list)) => list.parse().map(Self::Hosts),
            (_, None) => Err(ParseError::Value(text.to_owned())),
        }
    }
}

impl AllowedHosts {
    /// Whether an address or a CIDR in the list allows this destination.
    #[must_use]
    pub fn allows_address(&self, to: SocketAddr) -> bool {
        let address = to.ip().to_canonical();
        self.0.iter().any(|host| {
            matches!(&host.pattern, Pattern::Network(network) if network.contains(&address))
                && host.port.is_none_or(|port| port == to.port())
        })
    }

    /// The ports at which a pod in `namespace` may reach a name, where `None` stands for all. Empty if the name is not
    /// allowed. The name is fully qualified, in lowercase, and without a trailing dot.
    #[must_use]
    pub fn ports_of(&self, name: &str, namespace: &str, cluster_domain: &str) -> Vec<Option<u16>> {
        let in_cluster = name.strip_suffix(cluster_domain).and_then(|rest| rest.strip_suffix('.'));
        // The name of a pod spells out its address, which can be any.
        if !is_name(name) || in_cluster.is_some_and(|relative| relative.ends_with(".pod")) {
            return Vec::new();
        }
        let in_namespace = in_cluster.and_then(|relative| {
            relative.strip_suffix(SERVICE_SUFFIX)?.strip_suffix(namespace)?.strip_suffix('.')
        });

        let is_match = |pattern: &Pattern| match pattern {
            Pattern::Name(own) if !own.contains('.') => in_namespace == Some(own.as_str()),
            Pattern::Name(own) if own.ends_with(SERVICE_SUFFIX) => in_cluster == Some(own.as_str()),
            Pattern::Name(own) => name == own.as_str(),
            Pattern::Subdomains(domain) if domain.ends_with(SERVICE_SUFFIX) => {
                in_cluster.is_some_and(|relative| relative.ends_with(domain.as_str()))
            }
            Pattern::Subdomains(domain) => name.ends_with(domain.as_str()),
            Pattern::Network(_) => false,
        };
        self.0.iter().filter(|host| is_match(&host.pattern)).map(|host| host.port).collect()
    }
}

impl FromStr for AllowedHosts {
    type Err = ParseError;

    /// Parses hosts that are separated by commas.
    fn from_str(text: &str) -> Result<Self, ParseError> {
        if text.split(',').count() > HOSTS_MAX {
            return Err(ParseError::TooManyHosts);
        }
        let hosts: Vec<AllowedHost> =
            text.split(',').map(str::parse::<AllowedHost>).collect::<Result<_, _>>()?;
        Ok(Self(hosts.into()))
    }
}

impl FromStr for AllowedHost {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        // An IPv6 address has colons even without a port.
        if let Some(pattern) = Pattern::parse(text) {
            return Ok(Self { pattern, port: None });
        }

        let invalid = || ParseError::Host(text.to_owned());
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        let pattern = Pattern::parse(host).ok_or_else(invalid)?;
        let port = port.parse::<NonZeroU16>().map_err(|_| invalid())?;
        Ok(Self { pattern, port: Some(port.get()) })
    }
}

impl Pattern {
    fn parse(text: &str) -> Option<Self> {
        let address = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = address.parse::<IpAddr>() {
            return Some(Self::Network(address.to_canonical().into()));
        }
        if let Ok(network) = address.parse::<IpNet>() {
            return Some(Self::Network(network));
        }

        let name = text.to_ascii_lowercase();
        if let Some(domain) = name.strip_prefix("*.") {
            return is_name(domain).then(|| Self::Subdomains(format!(".{domain}")));
        }
        is_name(&name).then_some(Self::Name(name))
    }
}

/// Whether the text is a DNS name, rather than a mistyped address.
fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last_label = text.rsplit('.').next().unwrap_or(text);
    text.len() <= NAME_BYTES_MAX
        && text.split('.').all(is_label)
        && !last_label.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(text: &str) -> AllowedHosts {
        text.parse().unwrap()
    }

    #[test]
    fn names_match_only_what_they_name() {
        for (host, name, expected) in [
            ("billing", "billing.shop.svc.cluster.local", true),
            ("billing", "billing.other.svc.cluster.local", false),
            ("billing", "billing.myshop.svc.cluster.local", false),
            ("billing", "a.billing.shop.svc.cluster.local", false),
            ("billing", "billing", false),
            ("billing.other.svc", "billing.other.svc.cluster.local", true),
            ("billing.other.svc", "billing.other.svc", false),
            ("billing.other.svc.cluster.local", "billing.other.svc.cluster.local", true),
            ("*.shop.svc", "billing.shop.svc.cluster.local", true),
            ("*.shop.svc", "billing.other.svc.cluster.local", false),
            ("*.cluster.local", "192-0-2-1.shop.pod.cluster.local", false),
            ("Example.com", "example.com", true),
            ("example.com", "a.example.com", false),
            ("example.com", "example.com.svc.cluster.local", false),
            ("*.example.com", "a.b.example.com", true),
            ("*.example.com", "example.com", false),
            ("*.example.com", "myexample.com", false),
            ("*.example.com", "other.test/.example.com", false),
            ("0.0.0.0/0", "example.com", false),
        ] {
            let ports = hosts(host).ports_of(name, "shop", "cluster.local");
            assert_eq!(!ports.is_empty(), expected, "{host}: {name}");
        }
        let ports = hosts("a.example.com:443,b.example.com:80,*.example.com");
        assert_eq!(ports.ports_of("a.example.com", "shop", "cluster.local"), [Some(443), None]);
    }

    #[test]
    fn addresses_match_their_networks_and_ports() {
        for (host, to, expected) in [
            ("192.0.2.1", "192.0.2.1:1", true),
            ("192.0.2.1", "[::ffff:192.0.2.1]:1", true),
            ("192.0.2.1", "192.0.2.2:1", false),
            ("192.0.2.0/24:443", "192.0.2.9:443", true),
            ("192.0.2.0/24:443", "192.0.2.9:80", false),
            ("2001:db8::1", "[2001:db8::1]:80", true),
            ("[2001:db8::1]:443", "[2001:db8::1]:80", false),
            ("2001:db8::/32:443", "[2001:db8::1]:443", true),
            ("::/0", "192.0.2.1:1", false),
        ] {
            assert_eq!(hosts(host).allows_address(to.parse().unwrap()), expected, "{host}: {to}");
        }
    }

    #[test]
    fn rejects_invalid_hosts() {
        let names =
            ["", "*", "*.", "a.*.test", "a..test", "a.test.", "a,b", "a b", "https://a.test", "[a.test]"];
        let numbers =
            ["a.test:", "a.test:0", "a.test:65536", ":80", "192.0.2", "192.0.2.0/33", "*.192.0.2.1"];
        for text in names.into_iter().chain(numbers) {
            assert_eq!(text.parse::<AllowedHost>(), Err(ParseError::Host(text.to_owned())));
        }
    }

    #[test]
    fn annotation_distinguishes_hosts_from_its_other_values() {
        let parse = |list: &[String]| annotation_value(list).parse::<NetworkAccess>();
        assert_eq!(parse(&[]), Ok(NetworkAccess::None));
        assert_eq!(parse(&["pod".to_owned()]), Ok(NetworkAccess::Hosts(hosts("pod"))));
        assert_eq!(parse(&vec!["a".to_owned(); HOSTS_MAX + 1]), Err(ParseError::TooManyHosts));
        assert_eq!("pod".parse::<NetworkAccess>(), Ok(NetworkAccess::Pod));
        for text in ["", "billing", "hosts=", "hosts=a,"] {
            assert!(text.parse::<NetworkAccess>().is_err(), "{text}");
        }
    }
}
