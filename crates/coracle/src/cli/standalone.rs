//! Standalone components: `coracle controller-manager`, `scheduler`, `proxy` and `runtime`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::Args;
use ipnet::IpNet;

use super::DataDirArg;

/// A component that needs only an API server.
#[derive(Debug, Args)]
pub struct Remote {
    /// How to reach the API server.
    #[arg(long, env = "KUBECONFIG")]
    pub kubeconfig: PathBuf,
}

/// `coracle controller-manager`.
#[derive(Debug, Args)]
pub struct StandaloneControllerManager {
    /// The API server.
    #[command(flatten)]
    pub remote: Remote,
    /// Private key that signs the tokens of Secrets, PEM: one that the API server knows. Without it such Secrets
    /// stay empty.
    #[arg(long, value_name = "FILE")]
    pub service_account_private_key_file: Option<PathBuf>,
    /// What the controllers hand out.
    #[command(flatten)]
    pub controllers: super::ControllerArgs,
    /// Where certificates for routes come from.
    #[command(flatten)]
    pub acme: super::AcmeArgs,
}

/// `coracle proxy`.
#[derive(Debug, Args)]
pub struct StandaloneProxy {
    /// The API server.
    #[command(flatten)]
    pub remote: Remote,
    /// Name of the node; default: the host name.
    #[arg(long)]
    pub node_name: Option<String>,
    /// The runtime whose network is programmed.
    #[arg(long, value_name = "unix:///…")]
    pub network_endpoint: String,
}

/// `coracle runtime`.
#[derive(Debug, Args)]
pub struct StandaloneRuntime {
    /// Where state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// Name of the node; default: the host name.
    #[arg(long)]
    pub node_name: Option<String>,
    /// Address of the node, for node ports.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub node_ip: IpAddr,
    /// A node's kubeconfig (`coracle kubeconfig --node NAME`). Without it pods do not reach those of other
    /// nodes, and there are no images of the cluster's own registry.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Addresses of pods, for use without a kubelet, which tells those of its Node: with crictl, say.
    #[arg(long, value_name = "CIDR")]
    pub pod_cidr: Option<IpNet>,
    /// Accept privileged containers, as a kubelet with this flag sends them for hostPath volumes.
    #[arg(long)]
    pub allow_host_path: bool,
    /// Let pods listen and connect as this machine does (hostNetwork).
    #[arg(long)]
    pub allow_host_network: bool,
    /// TCP ports of this machine's 127.0.0.1 that pods reach at host.coracle.internal.
    #[arg(long, value_name = "PORT,PORT…", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub expose_host_ports: Vec<u16>,
}
