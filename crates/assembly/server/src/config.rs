//! The configuration of a server.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use coracle_backup_service::BackupSchedule;
use coracle_controllers::AcmeConfig;
use coracle_pki::SecurityConfig;
use ipnet::Ipv4Net;

use crate::console::ConsoleConfig;
use crate::datastore::Datastore;
use crate::etcd::EtcdListen;
use crate::membership::{Peering, Recovery};
use crate::overrides::Overrides;
use crate::test_controls::{Snapshot, TestControls};

/// Configuration of a server.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// The data directory, locked by the caller.
    pub dir: PathBuf,
    /// Keep the store in memory and the keys off the disk.
    pub ephemeral: bool,
    /// Where the API server listens; port 0 chooses one.
    pub listen: SocketAddr,
    /// Where nodes and other servers reach it; `None` is the address that it listens on.
    pub advertise: Option<IpAddr>,
    /// Whether controllers and scheduler run too.
    pub controllers: bool,
    /// Whether no workloads may start. Otherwise the Run controller runs, even without the other controllers.
    pub safe_mode: bool,
    /// The external etcd to use in place of the embedded store.
    pub datastore: Option<Datastore>,
    /// This server's human-readable name.
    pub name: String,
    /// How it peers with other servers.
    pub peering: Peering,
    /// How it recovers from the loss of its store or of other servers.
    pub recovery: Recovery,
    /// Serve the etcd v3 API of the embedded store here.
    pub etcd_listen: Option<EtcdListen>,
    /// Disk quota of the embedded store, beyond which writes are rejected; 0 means unlimited.
    pub quota_bytes: u64,
    /// The total size of applications' key-value stores, from which their other quotas derive.
    pub key_value_quota_bytes: u64,
    /// Authentication, authorization, audit and TLS settings.
    pub security: SecurityConfig,
    /// Settings of the cluster's image registry.
    pub registry: RegistryConfig,
    /// The web console.
    pub console: ConsoleConfig,
    /// The address pool for LoadBalancer Services; `None` uses the nodes' addresses.
    pub load_balancer_range: Option<Ipv4Net>,
    /// ACME settings for Ingress and Gateway certificates.
    pub acme: Option<AcmeConfig>,
    /// With `None`, nothing is scheduled, and manual backups of volumes are stored in the data directory.
    pub backups: Option<BackupSchedule>,
    /// Test controls; set only for an ephemeral cluster.
    pub test_controls: Option<TestControls>,
    /// Settings that differ from Coracle's defaults.
    pub overrides: Overrides,
    /// The metrics of all components of this server, which the API server serves.
    pub metrics: coracle_metrics::Registry,
}

impl ServerConfig {
    /// The backup settings, if backups are scheduled.
    pub(crate) fn backup_schedule(&self) -> Option<&BackupSchedule> {
        self.backups.as_ref().filter(|schedule| !schedule.interval.is_zero())
    }

    /// The snapshot to restore. `None` for a joining server, which replicates the state from its peers.
    pub(crate) fn origin(&self) -> Option<&Snapshot> {
        self.test_controls.as_ref()?.origin.as_deref().filter(|_| !matches!(self.peering, Peering::Join(..)))
    }

    /// The address advertised to nodes and other servers.
    pub(crate) fn advertise(&self) -> IpAddr {
        self.advertise.unwrap_or_else(|| reachable(self.listen).ip())
    }
}

/// Settings of the cluster's image registry.
#[derive(Debug, Clone, Copy)]
pub struct RegistryConfig {
    /// A dedicated port to serve images on, in addition to the API server's; 0 chooses one.
    pub port: Option<u16>,
    /// The disk quota on each server, beyond which pushes are rejected.
    pub quota_bytes: u64,
}

impl Default for RegistryConfig {
    fn default() -> Self {
        Self { port: None, quota_bytes: coracle_images::REGISTRY_QUOTA_BYTES }
    }
}

/// An address that a client on this machine can dial.
pub(crate) fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        other => other,
    };
    SocketAddr::new(ip, address.port())
}
