//! The configuration of an in-process cluster.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use anyhow::{anyhow, bail, ensure};
use coracle_backup_service::BackupSchedule;
use coracle_cri_server::{Isolation, WorkerConfig};
use coracle_hint::WithHint as _;
use coracle_kubelet::plan::eviction;
use coracle_kubelet::{FakeSpec, Settings};
use coracle_objects::address_ranges::AddressRanges;
use coracle_pki::SecurityConfig;
use coracle_server::membership::{Peering, Recovery};
use coracle_server::{ConsoleConfig, Datastore, Overrides, RegistryConfig};
use coracle_util::host::host_name;
use ipnet::Ipv4Net;

use crate::node_spec::NodeSpec;

/// Configuration of an in-process cluster.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// The data directory; `None` uses a temporary one that is removed on shutdown.
    pub data_dir: Option<PathBuf>,
    /// Keep the store in memory, without fsync.
    pub ephemeral: bool,
    /// Run only the store and the API: no controllers, scheduler or nodes.
    pub safe_mode: bool,
    /// Address of the API server.
    pub bind: IpAddr,
    /// Where other machines reach the API server; `None` is `bind`.
    pub advertise: Option<IpAddr>,
    /// The name of the first server.
    pub name: String,
    /// How a single server peers with those of other processes.
    pub peering: Peering,
    /// How a single server recovers from the loss of its store or of other servers.
    pub recovery: Recovery,
    /// The name of the first agent, in place of `node-1`. The cluster sets it when it joins another server.
    pub first_node_name: Option<String>,
    /// The API server port; 0 chooses one.
    pub port: u16,
    /// Number of servers, each with its API server and its copy of the state.
    pub servers: u16,
    /// Number of agents.
    pub agents: u16,
    /// Individual settings of the first agents.
    pub nodes: Vec<NodeSpec>,
    /// Number of nodes with a fake runtime.
    pub fake_nodes: u16,
    /// Configuration of the fake nodes.
    pub fake_spec: FakeSpec,
    /// Whether to add kind's `standard` StorageClass, and mirror pods for the built-in components.
    pub kind_compat: KindCompat,
    /// Whether `imagePullPolicy: Always` needs a registry even for an image that was loaded, as in kind.
    pub pulls_loaded_images: bool,
    /// Whether to run the cert-manager test controller.
    pub cert_manager: bool,
    /// The loopback port of the proxy for host processes; 0 chooses one, `None` disables it.
    pub proxy_port: Option<u16>,
    /// The snapshot that an ephemeral cluster starts from.
    pub snapshot: Option<PathBuf>,
    /// Address of the first agent; the others take the following ones.
    pub node_ip: Ipv4Addr,
    /// The external etcd to use in place of the embedded store.
    pub datastore: Option<Datastore>,
    /// Authentication, authorization, audit and TLS settings.
    pub security: SecurityConfig,
    /// Settings of the cluster's image registry.
    pub registry: RegistryConfig,
    /// The total size of applications' key-value stores.
    pub key_value_quota_bytes: u64,
    /// The web console.
    pub console: ConsoleConfig,
    /// The address pool for LoadBalancer Services; `None` uses the nodes' addresses.
    pub load_balancer_range: Option<Ipv4Net>,
    /// ACME settings for Ingress and Gateway certificates.
    pub acme: Option<coracle_controllers::AcmeConfig>,
    /// The backups of the cluster and its volumes; `None` schedules none.
    pub backups: Option<BackupSchedule>,
    /// Server settings that differ from the defaults of `coracle up`.
    pub overrides: Overrides,
    /// Kubelet settings for all nodes.
    pub node: Settings,
    /// Where the nodes run guests. Workers need a binary that calls [`coracle_cri_server::run_if_child`].
    pub isolation: Isolation,
    /// Gateway settings for all nodes.
    pub gateway: coracle_gateway::Settings,
    /// Where the nodes export traces and pod logs.
    pub telemetry: coracle_telemetry::Config,
}

/// Whether a cluster has the objects that test suites written for kind assume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KindCompat {
    /// It does not.
    Off,
    /// The pods follow just after startup, so that they do not delay it.
    Background,
    /// Startup waits until the pods are ready.
    Awaited,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            data_dir: None,
            ephemeral: false,
            safe_mode: false,
            bind: IpAddr::V4(Ipv4Addr::LOCALHOST),
            advertise: None,
            name: host_name(),
            peering: Peering::Standalone,
            recovery: Recovery::Rejoin,
            first_node_name: None,
            port: 6443,
            servers: 1,
            agents: 1,
            nodes: Vec::new(),
            fake_nodes: 0,
            fake_spec: FakeSpec::default(),
            kind_compat: KindCompat::Off,
            pulls_loaded_images: false,
            cert_manager: false,
            proxy_port: None,
            snapshot: None,
            node_ip: Ipv4Addr::LOCALHOST,
            datastore: None,
            security: SecurityConfig::default(),
            registry: RegistryConfig::default(),
            key_value_quota_bytes: coracle_server::KEY_VALUE_QUOTA_BYTES,
            console: ConsoleConfig::default(),
            load_balancer_range: None,
            acme: None,
            backups: None,
            overrides: Overrides::default(),
            node: Settings::default(),
            isolation: if cfg!(target_os = "linux") {
                Isolation::Workers(WorkerConfig::default())
            } else {
                Isolation::InProcess
            },
            gateway: coracle_gateway::Settings::default(),
            telemetry: coracle_telemetry::Config::default(),
        }
    }
}

impl ClusterConfig {
    /// Fails if an agent would wait forever for a pod CIDR.
    pub(crate) fn check_pod_range(&self, ranges: AddressRanges) -> anyhow::Result<()> {
        let agents_max = 1_u32 << ranges.node_mask().saturating_sub(ranges.pods.prefix_len());
        ensure!(
            u32::from(self.agents) <= agents_max,
            anyhow!("too many agents for the cluster CIDR {}: expected at most {agents_max}", ranges.pods)
                .hint("create a cluster with a larger --cluster-cidr, or use --fake-nodes")
        );
        Ok(())
    }

    /// Fails if a node needs a loopback address that `is_unassigned`. macOS has only 127.0.0.1 by default.
    pub(crate) fn check_node_addresses(&self, is_unassigned: fn(IpAddr) -> bool) -> anyhow::Result<()> {
        for index in 0..u32::from(self.agents) {
            let address = Ipv4Addr::from(u32::from(self.node_ip).wrapping_add(index));
            ensure!(
                !address.is_loopback() || !is_unassigned(address.into()),
                anyhow!(
                    "node {} needs the loopback address {address}, which this machine does not have",
                    index + 1
                )
                .hint(format!("use one node, or on macOS run `sudo ifconfig lo0 alias {address}`"))
            );
        }
        Ok(())
    }

    /// Host commands give API users access to this machine, so they require a disposable cluster that no other
    /// machine can reach.
    pub(crate) fn check_host_commands(&self) -> anyhow::Result<()> {
        if !self.node.image_rules.has_host_commands() {
            return Ok(());
        }
        ensure!(cfg!(target_os = "linux"), "host commands require Linux");
        ensure!(
            self.ephemeral && self.datastore.is_none(),
            anyhow!("host commands require an ephemeral cluster with the embedded store")
                .hint("use `coracle up --ephemeral` or a named cluster without --persistent")
        );
        let mapped = self.nodes.iter().flat_map(|node| &node.port_mappings).map(|port| port.listen.ip());
        let mut addresses = mapped.chain([self.bind, self.node_ip.into()]).chain(self.gateway.bind_address);
        if let Some(address) = addresses.find(|address| !address.is_loopback()) {
            bail!(
                anyhow!(
                    "host commands require a cluster that is bound to loopback, \
                     but it would listen on {address}"
                )
                .hint("use loopback addresses in flags and in the listenAddress of kind port mappings")
            );
        }
        Ok(())
    }

    /// The name of the `index`-th agent, counted from 0.
    #[must_use]
    pub fn node_name(&self, index: u32) -> String {
        match (self.nodes.get(index as usize), &self.first_node_name) {
            (Some(node), _) => node.name.clone(),
            (None, Some(first)) if index == 0 => first.clone(),
            (None, Some(first)) => format!("{first}-{}", index + 1),
            (None, None) => format!("node-{}", index + 1),
        }
    }

    /// Defaults for an ephemeral cluster. Image GC and disk eviction are off: CI disks are often nearly full,
    /// and a loaded image cannot be pulled again.
    #[must_use]
    pub fn ephemeral() -> Self {
        let mut node = Settings::default();
        node.image_gc.high_percent = 100;
        node.eviction.thresholds.retain(|threshold| threshold.signal == eviction::Signal::MemoryAvailable);
        Self { ephemeral: true, node, isolation: Isolation::InProcess, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_more_agents_than_pod_cidrs() {
        let check = |agents| {
            ClusterConfig { agents, ..ClusterConfig::default() }.check_pod_range(AddressRanges::default())
        };
        assert!(check(256).is_ok() && check(257).is_err());
    }

    #[test]
    fn rejects_nodes_without_a_loopback_address() {
        let check = |agents| {
            let config = ClusterConfig { agents, ..ClusterConfig::default() };
            config.check_node_addresses(|address| address != IpAddr::V4(Ipv4Addr::LOCALHOST))
        };
        assert!(check(1).is_ok());
        let error = format!("{:#}", check(2).unwrap_err());
        assert!(error.contains("node 2 needs the loopback address 127.0.0.2"), "{error}");
    }
}
