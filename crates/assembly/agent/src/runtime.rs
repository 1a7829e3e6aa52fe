//! Starts a node's pod network and built-in container runtime.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use coracle_bootstrap::live_credentials::NodeIdentity;
use coracle_client::ApiServers;
use coracle_containers::host_container::HostCommandRunner;
use coracle_cri_server::Isolation;
use coracle_images::Puller;
use coracle_objects::address_ranges::AddressRanges;
use coracle_pod_network::{Egress, Fabric, TunnelConfig};
use coracle_uplink::Uplink;
use coracle_util::tasks::Tasks;
use coracle_wasi::account::Capacity;
use tokio_util::sync::CancellationToken;

/// Configuration of a node's network and runtime.
pub(crate) struct RuntimeConfig<'a> {
    pub(crate) node_name: &'a str,
    pub(crate) node_ip: IpAddr,
    pub(crate) ranges: AddressRanges,
    /// The node's directory, already restricted to its owner.
    pub(crate) dir: &'a Path,
    /// Whether `hostNetwork` pods are allowed.
    pub(crate) allow_host_network: bool,
    /// Ports of this machine's loopback that pods may reach.
    pub(crate) exposed_host_ports: coracle_dialer::HostPorts,
    /// The ports that are reserved for the gateway.
    pub(crate) gateway_ports: Vec<SocketAddr>,
    /// Whether to accept privileged containers. Pods with `hostPath` volumes often request this.
    pub(crate) allow_privileged: bool,
    /// Runs executables of this machine as containers.
    pub(crate) host_commands: Option<Arc<dyn HostCommandRunner>>,
    pub(crate) isolation: Isolation,
    pub(crate) metrics: &'a coracle_metrics::Registry,
    pub(crate) telemetry: coracle_telemetry::Telemetry,
    /// `None` disables cross-node pod traffic and pulls from the cluster's registry.
    pub(crate) joined: Option<JoinedCluster<'a>>,
}

/// The cluster that a node belongs to.
#[derive(Clone, Copy)]
pub(crate) struct JoinedCluster<'a> {
    pub(crate) identity: &'a NodeIdentity,
    /// The servers.
    pub(crate) servers: &'a ApiServers,
    /// Whether other nodes can dial this one.
    pub(crate) listens: bool,
    /// Whether the node expects long outages, so that key-value requests do not wait for a server.
    pub(crate) is_autonomous: bool,
    pub(crate) uplink: Option<&'a Uplink>,
    /// Authenticates as the node.
    pub(crate) client: &'a kube::Client,
}

impl RuntimeConfig<'_> {
    /// The path of the CRI socket.
    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.join("runtime.sock")
    }

    /// Starts the network and the runtime.
    ///
    /// # Errors
    /// If a component fails to start; the error names it.
    pub(crate) fn start(
        &self,
        images: Puller,
        tasks: &mut Tasks,
        stop: &CancellationToken,
    ) -> Result<(Fabric, coracle_cri::Services, Capacity)> {
        let tunnel = |to: JoinedCluster<'_>| -> Result<TunnelConfig> {
            Ok(TunnelConfig {
                listen: to.listens.then(|| SocketAddr::new(self.node_ip, 0)),
                uplink: to.uplink.map(Uplink::relay),
                server: Arc::new(to.identity.trust.mutual_server(&to.identity.serving)?),
                client: Arc::new(to.identity.client_tls()?),
            })
        };
        let network = coracle_pod_network::Config {
            tunnel: self.joined.map(tunnel).transpose()?,
            egress: Egress::Allow,
            proxies: coracle_dialer::Proxies::from_env(),
            cluster_ranges: self.ranges.all().map(ipnet::IpNet::V4).to_vec(),
            allow_host_network: self.allow_host_network,
            exposed_host_ports: self.exposed_host_ports.clone(),
            gateway_ports: self.gateway_ports.clone(),
            port_owners_file: Some(self.dir.join("port-owners")),
            ..coracle_pod_network::Config::new(self.node_name, self.node_ip)
        };
        // A node in a server's process can always report a new port.
        let fabric = if self.joined.and_then(|to| to.uplink).is_some_and(Uplink::is_local) {
            Fabric::new(network)
        } else {
            crate::tunnel_port::create_fabric(network, &self.dir.join("tunnel.port"))
        }
        .with_context(|| format!("failed to start the pod network on node {}", self.node_name))?;
        tasks.spawn("network", fabric.clone().run(stop.clone()));

        if let Some(to) = self.joined {
            let servers = to.servers.clone();
            images.set_cluster_registry(servers.dialer(), to.identity.client_tls()?, move || servers.urls());
        }
        let runtime = coracle_cri_server::Config {
            socket: self.socket(),
            state_dir: self.dir.join("runtime"),
            allow_privileged: self.allow_privileged,
            host_commands: self.host_commands.clone(),
            isolation: self.isolation.clone(),
            metrics: self.metrics.clone(),
            telemetry: self.telemetry.clone(),
            cluster: self.joined.map(|to| {
                crate::keyvalue::transport(to.client.clone(), to.uplink.filter(|_| to.is_autonomous).cloned())
            }),
        };
        let runtime = coracle_cri_server::Service::new(runtime, images, fabric.clone())?;
        let services = runtime.services();
        let capacity = runtime.capacity();
        tasks.spawn("runtime", runtime.run(stop.clone()));
        Ok((fabric, services, capacity))
    }
}
