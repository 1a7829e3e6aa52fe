//! Who may use a rule, and how often. The model is nginx's: rate limits apply first, then source ranges, basic
//! authentication and external authentication.

use std::net::{AddrParseError, IpAddr};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Reference, ServicePort};
use crate::gateway::template::Template;

/// The access control of a rule. The default permits everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// Limits per client.
    pub limits: Option<RateLimits>,
    /// Clients that fail the address check, even if they are in `allowed`.
    pub denied: SourceRanges,
    /// If not empty, the only clients that pass the address check.
    pub allowed: SourceRanges,
    /// HTTP basic authentication (RFC 7617).
    pub basic: Option<BasicAuth>,
    /// Authentication by another server.
    pub external: Option<ExternalAuth>,
    /// Whether one successful check suffices. Otherwise all must succeed.
    pub satisfies_any: bool,
    /// Paths that no client may request, in their [canonical](crate::gateway::private_paths::canonical) form.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub private_paths: Vec<String>,
}

impl Access {
    /// Whether clients may be asked for credentials.
    pub fn authenticates(&self) -> bool {
        self.basic.is_some() || self.external.is_some()
    }

    /// The result of the address check; `None` if no range decides, which does not satisfy `satisfies_any`.
    pub fn allows(&self, client: IpAddr) -> Option<bool> {
        if self.denied.contains(client) {
            return Some(false);
        }
        (!self.allowed.0.is_empty()).then(|| self.allowed.contains(client))
    }
}

/// Limits for each client address, over all rules of an Ingress on one gateway. 0 is no limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RateLimits {
    /// Requests per second.
    pub per_second: u32,
    /// Requests per minute.
    pub per_minute: u32,
    /// A client may be ahead of a rate by this multiple of the rate's number of requests.
    pub burst_multiplier: u32,
    /// Requests in flight.
    pub concurrent: u32,
    /// Clients without limits.
    pub exempt: SourceRanges,
}

/// Basic authentication against the password hashes in a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicAuth {
    /// The Secret. While it has no usable entry, the rule responds with 503.
    pub secret: Reference,
    /// Sent in `WWW-Authenticate`.
    pub realm: String,
}

/// Authentication by a request to another server, as with nginx's `auth_request`: 2xx permits the client's
/// request, 401 and 403 deny it, and anything else is an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAuth {
    /// Where the request goes.
    pub server: AuthServer,
    /// Its path and query.
    pub path: Template,
    /// Its method.
    pub method: String,
    /// Its `X-Auth-Request-Redirect` header; `None` is the client's path and query.
    pub request_redirect: Option<Template>,
    /// Headers of the server's response that replace the client's.
    pub response_headers: Vec<String>,
    /// Where clients are redirected instead of getting 401.
    pub sign_in: Option<Template>,
    /// Whether the server's cookies are also set on error responses.
    pub always_sets_cookies: bool,
}

/// The server of [`ExternalAuth`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthServer {
    /// A Service or another host.
    Fixed {
        /// The `Host` header.
        host: String,
        /// What to connect to.
        port: Box<ServicePort>,
    },
    /// The route for the client's host and the authentication path, if it is in the same namespace. Clients
    /// choose the host, so it is never resolved through DNS.
    SameHost,
}

/// IP address ranges, written as a comma-separated list of addresses and CIDRs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SourceRanges(pub Vec<IpNet>);

impl SourceRanges {
    /// Whether an address is in one of the ranges. An IPv4-mapped address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(&address.to_canonical()))
    }
}

impl FromStr for SourceRanges {
    type Err = AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let range = |item: &str| item.parse().or_else(|_| item.parse::<IpAddr>().map(IpNet::from));
        text.split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(range)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl TryFrom<String> for SourceRanges {
    type Error = AddrParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<SourceRanges> for String {
    fn from(ranges: SourceRanges) -> Self {
        ranges.0.iter().map(IpNet::to_string).collect::<Vec<_>>().join(",")
    }
}
