//! `coracle up`: servers and agents in one process.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::builder::ArgPredicate;
use clap::{Args, Subcommand, ValueEnum};

use super::{
    AcmeArgs, ConfigFileArg, ControllerArgs, DataDirArg, DatastoreArgs, NodeArgs, RegistryArgs, SecurityArgs,
};

/// `coracle up`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct UpCommand {
    /// The subcommand. Without one, the cluster runs in the foreground.
    #[command(subcommand)]
    pub action: Option<UpAction>,
    /// Cluster flags.
    #[command(flatten)]
    pub up: Up,
}

/// Subcommands of `coracle up`.
#[derive(Debug, Subcommand)]
pub enum UpAction {
    /// Install and start the server and its node as a systemd service.
    ///
    /// Flags and `--config` settings are copied into the unit. To change them, install again.
    Install(Box<super::UpInstallArgs>),
}

/// The flags of `coracle up`.
#[derive(Debug, Args)]
pub struct Up {
    /// The config file.
    #[command(flatten)]
    pub config: ConfigFileArg,
    /// The data directory.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Number of servers (control-plane nodes).
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    #[arg(value_name = "N", help_heading = "Cluster")]
    pub servers: u16,
    /// Number of agents (worker nodes).
    ///
    /// Use 0 to run only the control plane. With `--fake-nodes`, the default is 0.
    #[arg(long, default_value_t = 1, default_value_if("fake_nodes", ArgPredicate::IsPresent, "0"), value_parser = clap::value_parser!(u16).range(0..=100))]
    #[arg(value_name = "N", help_heading = "Cluster")]
    pub agents: u16,
    /// API server port; 0 picks a free port.
    #[arg(long, default_value_t = 6443, help_heading = "API server")]
    pub port: u16,
    /// Number of simulated nodes, which report pods as running without executing them.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(..=i64::from(coracle_kubelet::FAKE_NODES_MAX)))]
    #[arg(help_heading = "Testing")]
    pub fake_nodes: Option<u16>,
    /// YAML file with the capacity, zones, labels, taints and container stages of fake nodes.
    #[arg(long, value_name = "FILE", requires = "fake_nodes", help_heading = "Testing")]
    pub fake_nodes_config: Option<PathBuf>,
    /// YAML file with rules that substitute, simulate or run a host command in place of Linux images.
    ///
    /// `builtin` selects only the built-in substitutes for busybox, pause, nginx and curl.
    #[arg(long, env = "CORACLE_IMAGE_RULES", value_name = "FILE", help_heading = "Testing")]
    pub image_rules: Option<PathBuf>,
    /// kind config file that defines the nodes, with their names, labels, port mappings and mounts.
    #[arg(long, value_name = "FILE", requires = "ephemeral", conflicts_with_all = ["agents", "servers"])]
    #[arg(help_heading = "Testing", hide = true)]
    pub kind_config: Option<PathBuf>,
    /// Add kind's `standard` StorageClass, and pods in `kube-system` for the built-in components.
    ///
    /// Ephemeral clusters with agents have both by default, but wait for the pods only with this flag.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    #[arg(help_heading = "Testing")]
    pub kind_compat: Option<bool>,
    /// Make each pod take this much longer to start and to stop, so that tests can observe the states in between
    /// [default: 0s, or 1s in `kind`].
    #[arg(long, value_name = "DURATION", value_parser = coracle_api::time::parse_duration, help_heading = "Testing")]
    pub pod_delay: Option<std::time::Duration>,
    /// Run a stand-in for cert-manager, with self-signed and CA issuers and CA injection.
    #[arg(long, help_heading = "Testing")]
    pub cert_manager: bool,
    /// Loopback port of an HTTP and SOCKS5 proxy for cluster IPs, pod IPs and DNS names; 0 picks a free port.
    ///
    /// Its URL, which includes a random password, is printed when the cluster is ready.
    #[arg(long, value_name = "PORT", help_heading = "Testing")]
    pub proxy_port: Option<u16>,
    /// Start from a snapshot saved by `coracle cluster snapshot`; requires `--ephemeral`.
    #[arg(long, value_name = "SNAPSHOT", requires = "ephemeral", help_heading = "Testing")]
    pub from: Option<PathBuf>,
    /// Manifest, or directory of manifests, to apply once the cluster is ready (repeatable).
    #[arg(short = 'f', long = "filename", value_name = "MANIFEST")]
    pub manifests: Vec<PathBuf>,
    /// Discard all state on exit.
    ///
    /// State is stored in memory and in a temporary directory, without fsync, and `--data-dir` is not used.
    /// Enables the test controls.
    #[arg(long, conflicts_with = "endpoints", help_heading = "Cluster")]
    #[arg(conflicts_with_all = ["backup_interval", "backup_retention", "backup_destination", "backup_recipient"])]
    #[arg(conflicts_with_all = ["domain", "join", "peer_port", "cluster_reset"])]
    pub ephemeral: bool,
    /// Start only the store and the API, so that you can delete a workload that crashes the cluster.
    ///
    /// Controllers, the scheduler, scheduled backups and nodes do not run, and manifests are not applied.
    #[arg(long, conflicts_with = "ephemeral", help_heading = "Cluster")]
    pub safe_mode: bool,
    /// The emulated Kubernetes version.
    #[command(flatten)]
    pub emulation: super::server::EmulationArgs,
    /// External etcd flags.
    #[command(flatten)]
    pub datastore: DatastoreArgs,
    /// Flags for running with the servers of other machines.
    #[command(flatten)]
    pub membership: super::MembershipArgs,
    /// IP address that the API server listens on.
    ///
    /// The gateway of a single agent also listens on it, unless it is a loopback address, or `--node-ip` is set
    /// without `--domain`. With `--domain`, the default is 0.0.0.0.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), value_name = "ADDRESS")]
    #[arg(default_value_if("domain", ArgPredicate::IsPresent, "0.0.0.0"))]
    #[arg(help_heading = "API server")]
    pub bind_address: IpAddr,
    /// IP address of the first node; additional nodes use consecutive addresses.
    ///
    /// The default is the server's address if that is not on loopback and there is one agent, and otherwise 127.0.0.1.
    ///
    /// `auto` picks loopback addresses that no other cluster on this machine uses.
    #[arg(long, value_parser = node_ip, value_name = "ADDRESS")]
    #[arg(help_heading = "Cluster")]
    pub node_ip: Option<NodeIp>,
    /// Exit when stdin is closed, so that the cluster stops with its parent process.
    #[arg(long, help_heading = "Testing")]
    pub exit_with_stdin: bool,
    /// Format of the message printed when the cluster is ready.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: ReadyOutput,
    /// Authentication, authorization, audit and TLS flags.
    #[command(flatten)]
    pub security: SecurityArgs,
    /// Key-value store flags.
    #[command(flatten)]
    pub key_values: super::server::KeyValueArgs,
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
    pub network: super::NetworkArgs,
    /// ACME flags.
    #[command(flatten)]
    pub acme: AcmeArgs,
    /// Scheduled backup flags.
    #[command(flatten)]
    pub backups: super::BackupScheduleArgs,
    /// Kubelet and gateway flags.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Runtime flags.
    #[command(flatten)]
    pub runtime: super::RuntimeArgs,
}

/// `--node-ip`.
#[derive(Debug, Clone, Copy)]
pub enum NodeIp {
    /// A loopback address that no other cluster uses.
    Auto,
    /// An explicit address.
    Fixed(Ipv4Addr),
}

/// How `coracle up` reports that it is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReadyOutput {
    /// Human-readable text.
    Text,
    /// One line of JSON with `kubeconfig`, `server`, `console`, `proxy`, `dataDir`, `nodes`, `nodeIPs`, `codeCacheDir`,
    /// `winchThreshold` and `pid`, printed after the manifests are applied.
    Json,
}

fn node_ip(text: &str) -> Result<NodeIp, std::net::AddrParseError> {
    if text == "auto" { Ok(NodeIp::Auto) } else { text.parse().map(NodeIp::Fixed) }
}
