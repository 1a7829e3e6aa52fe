//! How servers and other nodes reach an agent that runs as a separate process.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::ApiServers;
use coracle_uplink::{Port, Uplink};
use tokio_util::sync::CancellationToken;

/// Heartbeat interval for a node with an address. It fails over to another server within five seconds.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// Heartbeat interval for a dial-out node, whose link may be metered: about 300 bit/s.
const DEVICE_HEARTBEAT: Duration = Duration::from_secs(8);

/// How an agent is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connectivity {
    /// Only through its outbound uplink.
    Uplink,
    /// Through its uplink, and directly at this address.
    UplinkAndPort(IpAddr),
    /// Only directly at this address, as in standard Kubernetes.
    Port(IpAddr),
}

impl Connectivity {
    /// The reachability of an agent with this `--node-ip`.
    pub fn for_agent(node_ip: Option<IpAddr>) -> Self {
        node_ip.map_or(Self::Uplink, Self::UplinkAndPort)
    }

    /// The address that node ports listen on.
    pub(crate) fn node_ip(self) -> IpAddr {
        match self {
            Self::Uplink => Ipv4Addr::LOCALHOST.into(),
            Self::UplinkAndPort(ip) | Self::Port(ip) => ip,
        }
    }

    /// Starts an uplink to one of `servers` that serves `ports` until `stop`. `None` if the node uses no
    /// uplink.
    pub(crate) fn start_uplink(
        self,
        node_name: &str,
        servers: &ApiServers,
        tls: &rustls::ClientConfig,
        ports: &[Port],
        stop: &CancellationToken,
    ) -> Option<Uplink> {
        let heartbeat = match self {
            Self::Uplink => DEVICE_HEARTBEAT,
            Self::UplinkAndPort(_) => HEARTBEAT,
            Self::Port(_) => return None,
        };
        let servers = servers.clone();
        let config = coracle_uplink::Config {
            name: node_name.to_owned(),
            servers: Arc::new(move || servers.urls()),
            tls: tls.clone(),
            ports: ports.to_vec(),
            heartbeat,
        };
        Some(Uplink::start(config, stop.clone()))
    }
}
