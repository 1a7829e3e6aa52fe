//! What a gateway is configured with.

use std::net::IpAddr;
use std::path::PathBuf;

use http::Uri;
use ipnet::IpNet;

use crate::network::Network;

/// What a gateway needs to know.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of its Node.
    pub node_name: String,
    /// The node's address.
    pub node_ip: IpAddr,
    /// How it reaches endpoints.
    pub network: Network,
    /// What the administrator of the machine decides.
    pub settings: Settings,
}

/// What the administrator of a machine decides about its gateway.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The node serves no routes, and statuses do not name it.
    pub is_disabled: bool,
    /// Where ports are opened; `None` is the node's address.
    pub bind_address: Option<IpAddr>,
    /// The port that serves port 80, where 0 chooses one. `None` is 80, or 8080 if that cannot be opened.
    pub http_port: Option<u16>,
    /// The same for 443, and 8443.
    pub https_port: Option<u16>,
    /// Load balancers before the gateway, whose `X-Forwarded-*` headers are kept.
    pub trusted_proxies: Vec<IpNet>,
    /// Connections of those begin with a header of the PROXY protocol, version 1 or 2.
    pub expects_proxy_protocol: bool,
    /// Where a line of JSON is appended for each request; `-` is the standard output.
    pub access_log: Option<PathBuf>,
    /// Where spans are posted: the base URL of a collector that speaks OTLP over HTTP.
    pub otlp_endpoint: Option<Uri>,
    /// Of a million requests that belong to no trace, how many begin one.
    pub traces_per_million: u32,
}

impl Settings {
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|range| range.contains(&peer))
    }
}
