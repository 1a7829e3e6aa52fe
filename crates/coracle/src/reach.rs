//! How masters and other nodes reach a worker that is a process of its own.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::ApiServers;
use coracle_uplink::{Port, Uplink};
use tokio_util::sync::CancellationToken;

/// Time between the heartbeats of a node with an address: it is at another master within five seconds.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// The same for a node that only dials out, whose link may be metered: some 300 bits a second.
const DEVICE_HEARTBEAT: Duration = Duration::from_secs(8);

/// How a worker is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reachability {
    /// Only through the connection that it dials.
    Uplink,
    /// That way, and by ports at this address.
    UplinkAndPort(IpAddr),
    /// Only by ports, as any Kubernetes expects.
    Port(IpAddr),
}

impl Reachability {
    /// That of an agent with this `--node-ip`.
    pub(crate) fn for_agent(node_ip: Option<IpAddr>) -> Self {
        node_ip.map_or(Self::Uplink, Self::UplinkAndPort)
    }

    /// Where its node ports are.
    pub(crate) fn node_ip(self) -> IpAddr {
        match self {
            Self::Uplink => Ipv4Addr::LOCALHOST.into(),
            Self::UplinkAndPort(ip) | Self::Port(ip) => ip,
        }
    }

    /// Its uplink to one of `masters`, for these ports and until `stop`.
    pub(crate) fn dial(
        self,
        node_name: &str,
        masters: &ApiServers,
        tls: &rustls::ClientConfig,
        ports: &[Port],
        stop: &CancellationToken,
    ) -> Option<Uplink> {
        let heartbeat = match self {
            Self::Uplink => DEVICE_HEARTBEAT,
            Self::UplinkAndPort(_) => HEARTBEAT,
            Self::Port(_) => return None,
        };
        let masters = masters.clone();
        let config = coracle_uplink::Config {
            name: node_name.to_owned(),
            masters: Arc::new(move || masters.urls()),
            tls: tls.clone(),
            ports: ports.to_vec(),
            heartbeat,
        };
        Some(Uplink::start(config, stop.clone()))
    }
}
