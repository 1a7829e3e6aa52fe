//! How servers and other nodes reach an agent that runs as a separate process.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::ApiServers;
use coracle_uplink::{Port, Uplink};
use tokio_util::sync::CancellationToken;

/// Heartbeat interval for a node with an address. It fails over to another server within five seconds.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// The longest interval for a node whose pods can be evicted. When all nodes lose contact together, servers must
/// notice that before they evict the pods of the first node, which takes five minutes.
const EVICTABLE_HEARTBEAT_MAX: Duration = Duration::from_secs(120);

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
        heartbeat: Option<Duration>,
        stop: &CancellationToken,
    ) -> Option<Uplink> {
        let default_heartbeat = match self {
            Self::Uplink => coracle_uplink::HEARTBEAT_DEFAULT,
            Self::UplinkAndPort(_) => HEARTBEAT,
            Self::Port(_) => return None,
        };
        let servers = servers.clone();
        let config = coracle_uplink::Config {
            name: node_name.to_owned(),
            servers: Arc::new(move || servers.urls()),
            tls: tls.clone(),
            ports: ports.to_vec(),
            heartbeat: heartbeat.unwrap_or(default_heartbeat),
        };
        Some(Uplink::start(config, stop.clone()))
    }
}

/// Validates `--heartbeat-interval`.
///
/// # Errors
/// If the interval is out of range for this kind of node.
pub fn check_heartbeat(interval: Option<Duration>, is_autonomous: bool) -> anyhow::Result<()> {
    let max = if is_autonomous { coracle_uplink::HEARTBEAT_MAX } else { EVICTABLE_HEARTBEAT_MAX };
    anyhow::ensure!(
        interval.is_none_or(|interval| (coracle_uplink::HEARTBEAT_MIN..=max).contains(&interval)),
        "invalid --heartbeat-interval: expected 1s to 2m, or up to 10m with --autonomous"
    );
    Ok(())
}
