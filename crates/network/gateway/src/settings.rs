//! Gateway configuration.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use coracle_routing::local::LocalPods;
use ipnet::IpNet;
use tokio::sync::watch;

use crate::api_host::LocalApiServer;
use crate::network::Network;

/// The configuration of a gateway.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of its Node.
    pub node_name: String,
    /// The node's address.
    pub node_ip: IpAddr,
    /// How it reaches endpoints.
    pub network: Network,
    /// Path of the route checkpoint, for a start without an API server.
    pub checkpoint: Option<PathBuf>,
    /// The pods of the node's kubelet, if it runs in this process.
    pub local_pods: Option<watch::Receiver<LocalPods>>,
    /// The node's registry, which gets the request metrics.
    pub metrics: coracle_metrics::Registry,
    /// Takes the spans of requests.
    pub telemetry: coracle_telemetry::Telemetry,
    /// The administrator's settings.
    pub settings: Settings,
}

/// Gateway settings chosen by the machine's administrator.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// If set, the node serves no routes and is not listed in statuses.
    pub is_disabled: bool,
    /// Where ports are opened; `None` is the node's address.
    pub bind_address: Option<IpAddr>,
    /// The port that serves port 80, where 0 chooses one. `None` is 80, or 8080 if that cannot be opened.
    pub http_port: Option<u16>,
    /// The same for 443, and 8443.
    pub https_port: Option<u16>,
    /// Load balancers in front of the gateway, whose `X-Forwarded-*` headers are kept.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether connections from trusted proxies start with a PROXY protocol header, version 1 or 2.
    pub expects_proxy_protocol: bool,
    /// Where a line of JSON is appended for each request; `-` is the standard output.
    pub access_log: Option<PathBuf>,
    /// The server that gets the connections for the API host. With one, ports 80 and 443 are always open.
    pub api_server: Option<LocalApiServer>,
}

impl Settings {
    /// The ports that the administrator has assigned to the gateway, which no Service or pod may take.
    pub fn reserved_ports(&self, node_ip: IpAddr) -> Vec<SocketAddr> {
        let ports = self.http_port.into_iter().chain(self.https_port);
        let ports = ports.filter(|port| *port != 0 && !self.is_disabled);
        ports.map(|port| SocketAddr::new(self.bind_address.unwrap_or(node_ip), port)).collect()
    }

    /// The server in this process, if `host` is its API host.
    pub(crate) fn api_server_for(&self, host: &str) -> Option<&LocalApiServer> {
        self.api_server.as_ref().filter(|server| server.host == host)
    }

    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|range| range.contains(&peer))
    }
}
