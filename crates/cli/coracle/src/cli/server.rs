//! `coracle server` and `coracle server apiserver`, and the flags that they share with `coracle up`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::Args;
use coracle_api::Version;
use coracle_images::REGISTRY_QUOTA_BYTES;
use coracle_keyvalue_protocol::KEY_VALUE_QUOTA_BYTES;
use ipnet::Ipv4Net;

use super::{AcmeArgs, BackupScheduleArgs, ConfigFileArg, DataDirArg, EtcdListen, SecurityArgs};

/// `coracle server` and `coracle server apiserver`.
#[derive(Debug, Args)]
pub struct Server {
    /// The config file.
    #[command(flatten)]
    pub config: ConfigFileArg,
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// API server port; 0 picks a free port.
    #[arg(long, default_value_t = 6443, help_heading = "API server")]
    pub port: u16,
    /// IP address that the API server listens on.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), value_name = "ADDRESS")]
    #[arg(help_heading = "API server")]
    pub bind_address: IpAddr,
    /// Flags for running with other servers.
    #[command(flatten)]
    pub membership: MembershipArgs,
    /// Start only the store and the API, so that you can delete a workload that crashes the cluster.
    ///
    /// Controllers, the scheduler and scheduled backups do not run on this server.
    #[arg(long, help_heading = "API server")]
    pub safe_mode: bool,
    /// The controllers to run. The differential tests omit those that are built into the API server.
    #[arg(long = "controllers", default_value = "*", hide = true)]
    pub selected_controllers: String,
    /// The emulated Kubernetes version.
    #[command(flatten)]
    pub emulation: EmulationArgs,
    /// External etcd flags.
    #[command(flatten)]
    pub datastore: DatastoreArgs,
    /// Serve the etcd v3 API of the embedded datastore at this address.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "endpoints", help_heading = "Datastore")]
    pub etcd_listen: Option<EtcdListen>,
    /// Reject writes once the datastore exceeds this size; 0 means unlimited.
    #[arg(long, default_value_t = 0, value_name = "BYTES", conflicts_with = "endpoints")]
    #[arg(help_heading = "Datastore")]
    pub quota_backend_bytes: u64,
    /// Key-value store flags.
    #[command(flatten)]
    pub key_values: KeyValueArgs,
    /// Scheduled backup flags.
    #[command(flatten)]
    pub backups: BackupScheduleArgs,
    /// Authentication, authorization, audit and TLS flags.
    #[command(flatten)]
    pub security: SecurityArgs,
    /// Cluster registry flags.
    #[command(flatten)]
    pub registry: RegistryArgs,
    /// Web console flags.
    #[command(flatten)]
    pub console: super::ConsoleArgs,
    /// Controller flags.
    #[command(flatten)]
    pub controllers: ControllerArgs,
    /// Address range flags.
    #[command(flatten)]
    pub network: NetworkArgs,
    /// ACME flags.
    #[command(flatten)]
    pub acme: AcmeArgs,
}

/// How a server is named and reached, and how it joins others.
#[derive(Debug, Args)]
pub struct MembershipArgs {
    /// URL of an existing server whose cluster to join.
    #[arg(long, value_name = "URL", requires = "token", conflicts_with = "endpoints")]
    #[arg(help_heading = "High availability")]
    pub join: Option<String>,
    /// Server join token from `coracle join-token create`.
    #[arg(long, env = "CORACLE_TOKEN", hide_env_values = true, help_heading = "High availability")]
    pub token: Option<String>,
    /// Recover from quorum loss: make this server the only member of the cluster, with the data that it has.
    ///
    /// The other servers are fenced off and must rejoin without their `store` directory. Use this flag for one start
    /// only.
    #[arg(long, conflicts_with = "endpoints", help_heading = "High availability")]
    pub cluster_reset: bool,
    /// Port for traffic between servers; 0 picks a free port and reuses it after restarts [default: 2380].
    #[arg(long, value_name = "PORT", help_heading = "High availability")]
    pub peer_port: Option<u16>,
    /// IP address advertised to clients and servers [default: the bind address].
    ///
    /// If the bind address is `0.0.0.0` or `::`, the default is the address of the interface with the default route.
    #[arg(long, value_name = "ADDRESS", help_heading = "API server")]
    pub advertise_address: Option<IpAddr>,
    /// Server name [default: the host name].
    #[arg(long, help_heading = "High availability")]
    pub name: Option<String>,
}

/// The flag that selects the Kubernetes version.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "API server")]
pub struct EmulationArgs {
    /// Report an older Kubernetes version, such as 1.34, and serve only its APIs and fields.
    ///
    /// The controllers and the scheduler behave as in that version. Use the same value on all servers.
    #[arg(long, value_name = "VERSION", default_value_t)]
    pub emulated_version: Version,
}

impl EmulationArgs {
    /// The server settings for this flag and those in `network`.
    pub fn overrides(self, network: NetworkArgs) -> coracle_server::Overrides {
        let served_apis = coracle_api::ServedApis::new(self.emulated_version);
        let NetworkArgs { cluster_cidr, service_cidr } = network;
        coracle_server::Overrides { served_apis, cluster_cidr, service_cidr, ..Default::default() }
    }
}

/// The address ranges of a new cluster.
#[derive(Debug, Clone, Copy, Default, Args)]
#[command(next_help_heading = "Cluster network")]
pub struct NetworkArgs {
    /// IPv4 range for pod IPs, fixed when the cluster is created [default: 10.192.0.0/11].
    #[arg(long, value_name = "CIDR")]
    pub cluster_cidr: Option<Ipv4Net>,
    /// IPv4 range for Service IPs, fixed when the cluster is created [default: 10.47.0.0/16].
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<Ipv4Net>,
}

/// Controller flags.
#[derive(Debug, Clone, Copy, Default, Args)]
#[command(next_help_heading = "Controllers")]
pub struct ControllerArgs {
    /// Allocate LoadBalancer Service IPs from this range instead of using node IPs.
    #[arg(long, value_name = "CIDR")]
    pub load_balancer_range: Option<Ipv4Net>,
}

/// Flags for using an external etcd instead of the embedded datastore.
#[derive(Debug, Clone, Default, Args)]
pub struct DatastoreArgs {
    /// Use an external etcd (3.4 or later) instead of the embedded datastore.
    ///
    /// Keys are stored under the prefix `/coracle`.
    #[arg(long = "datastore-endpoints", value_name = "URL,...", value_delimiter = ',')]
    #[arg(help_heading = "Datastore")]
    pub endpoints: Vec<String>,
    /// CA certificates (PEM) for verifying the external etcd.
    #[arg(long = "datastore-cafile", value_name = "FILE", requires = "endpoints")]
    #[arg(help_heading = "Datastore")]
    pub ca_file: Option<PathBuf>,
    /// Client certificate (PEM) for the external etcd.
    #[arg(long = "datastore-certfile", value_name = "FILE", requires_all = ["endpoints", "key_file"])]
    #[arg(help_heading = "Datastore")]
    pub cert_file: Option<PathBuf>,
    /// Client private key (PEM) for the external etcd.
    #[arg(long = "datastore-keyfile", value_name = "FILE", requires_all = ["endpoints", "cert_file"])]
    #[arg(help_heading = "Datastore")]
    pub key_file: Option<PathBuf>,
}

/// Flags for the key-value stores of applications.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Datastore")]
pub struct KeyValueArgs {
    /// Total size of applications' key-value stores; a namespace may use a quarter, and the write rate scales with it.
    #[arg(long, value_name = "BYTES", default_value_t = KEY_VALUE_QUOTA_BYTES)]
    pub key_value_quota_bytes: u64,
}

/// Flags for the cluster registry, which is served on the API server port.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Images")]
pub struct RegistryArgs {
    /// Also serve the cluster's image registry on a dedicated port; 0 picks a free port.
    #[arg(long, value_name = "PORT")]
    pub registry_port: Option<u16>,
    /// Disk quota of the image registry on each server; pushes that exceed it are rejected.
    #[arg(long, value_name = "BYTES", default_value_t = REGISTRY_QUOTA_BYTES)]
    pub registry_quota_bytes: u64,
}
