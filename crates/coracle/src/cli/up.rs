//! `coracle up`: servers and workers in one process.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::builder::ArgPredicate;
use clap::{Args, ValueEnum};

use super::{AcmeArgs, ControllerArgs, DataDirArg, DatastoreArgs, NodeArgs, RegistryArgs, SecurityArgs};

/// `coracle up`.
#[derive(Debug, Args)]
pub struct Up {
    /// Where state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Port of the API server; 0 chooses one.
    #[arg(long, default_value_t = 6443)]
    pub port: u16,
    /// Servers in this process.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub servers: u16,
    /// Workers in this process; 0 runs a control plane alone, and is the default beside --fake-nodes.
    #[arg(long, default_value_t = 1, default_value_if("fake_nodes", ArgPredicate::IsPresent, "0"), value_parser = clap::value_parser!(u16).range(0..=100))]
    pub agents: u16,
    /// Nodes whose containers only pretend to run, whatever their images; thousands fit.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(..=i64::from(coracle_kubelet::FAKE_NODES_MAX)))]
    pub fake_nodes: Option<u16>,
    /// YAML with the sizes, zones, labels and taints of fake nodes, and the stages of their containers.
    #[arg(long, value_name = "FILE", requires = "fake_nodes")]
    pub fake_nodes_config: Option<PathBuf>,
    /// Start with the objects, images and compiled code that `coracle snapshot` has saved.
    #[arg(long, value_name = "SNAPSHOT", requires = "ephemeral")]
    pub from: Option<PathBuf>,
    /// Manifest to apply once the cluster is ready; may be given several times.
    #[arg(short = 'f', long = "filename", value_name = "MANIFEST")]
    pub manifests: Vec<PathBuf>,
    /// Keep state in memory and in a temporary directory that goes away at exit; no fsync.
    #[arg(long, conflicts_with = "endpoints")]
    pub ephemeral: bool,
    /// Where the cluster's objects live, if not here.
    #[command(flatten)]
    pub datastore: DatastoreArgs,
    /// Address of the API server.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub bind_address: IpAddr,
    /// Address of the first node, for node ports and the node API; further nodes take the
    /// following ones. `auto` chooses one of loopback that no other cluster has.
    #[arg(long, default_value = "127.0.0.1", value_parser = node_ip)]
    pub node_ip: NodeIp,
    /// Stop at the end of the standard input: a cluster then ends with the program that started it, however that ends.
    #[arg(long)]
    pub exit_with_stdin: bool,
    /// How to report that the cluster is ready.
    #[arg(short, long, value_enum, default_value = "text")]
    pub output: ReadyOutput,
    /// Who is let in.
    #[command(flatten)]
    pub security: SecurityArgs,
    /// The cluster's own images.
    #[command(flatten)]
    pub registry: RegistryArgs,
    /// The web console.
    #[command(flatten)]
    pub console: super::ConsoleArgs,
    /// What the controllers hand out.
    #[command(flatten)]
    pub controllers: ControllerArgs,
    /// Where certificates for routes come from.
    #[command(flatten)]
    pub acme: AcmeArgs,
    /// What pods may do here.
    #[command(flatten)]
    pub node: NodeArgs,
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
    /// Lines for people.
    Text,
    /// One line after the manifests are applied, with kubeconfig, server, dataDir, nodeIPs and pid.
    Json,
}

fn node_ip(text: &str) -> Result<NodeIp, std::net::AddrParseError> {
    if text == "auto" { Ok(NodeIp::Auto) } else { text.parse().map(NodeIp::Fixed) }
}
